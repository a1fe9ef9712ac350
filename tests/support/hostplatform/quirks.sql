-- Gives any of the platforms the features that a generated migration could break unnoticed. Its owner runs this, and
-- must be allowed to create schemas and use `public`. Its application has the search path `mdm, public`.
set search_path = mdm, public;

alter table ddm_entity add is_live boolean generated always as (deleted_at is null) stored,
  add edits int not null default 0, add edited_at timestamptz;
create function count_edit() returns trigger language plpgsql as $$
begin
  new.edits := old.edits + 1;
  new.edited_at := now();
  return new;
end
$$;
-- Its name sorts after that of our trigger for search vectors.
create trigger tally before update on ddm_entity for each row execute function count_edit();

-- Two schemas have a table of this name, and citext's operators are found only through the path.
create extension citext schema public;
create schema archive;
create table public.change_log (entity_id uuid, operation text, is_reserved boolean, logged_at timestamptz);
create table archive.change_log (like public.change_log);
create table reserved_word (word citext);
insert into reserved_word values ('Admin');
create function log_change() returns trigger language plpgsql as $$
begin
  insert into change_log values (new.id, tg_op, false, now());
  return null;
end
$$;
create trigger log_change after insert or update on ddm_entity for each row execute function log_change();
alter table ddm_entity add is_reserved boolean;
create function check_word() returns trigger language plpgsql as $$
begin
  new.is_reserved := exists (select from reserved_word r where r.word = 'admin');
  return new;
end
$$;
create trigger check_word before insert on ddm_entity for each row execute function check_word();
grant usage on schema archive to public;
grant select, insert on public.change_log, archive.change_log, reserved_word to public;

-- A status without a check, and UTC without a zone, as ORMs declare them.
alter table aa_email_log alter status type text, drop if exists sent_at;
alter table aa_email_log add sent_at timestamp not null default timezone('utc', now());
drop type email_status;

update ddm_entity_type_attribute set data_type = 'text' where searchable;
