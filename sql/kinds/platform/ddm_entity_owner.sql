-- Owning a table and creating an index both need this privilege.
grant create on schema mdm to mdm_entity_owner;
