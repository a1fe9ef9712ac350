"""The rule: a write behaves as it would through plain psycopg, in a transaction of its own.

Each script is a job's statements. They run through psycopg, and then through every way to write in every place where
jobs run. The stored rows and the errors must be the same.
"""

import asyncio
import enum
from collections import namedtuple
from contextlib import ExitStack
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import ip_network
from random import Random
from uuid import UUID

import psycopg
import pytest
from psycopg.adapt import AdaptersMap
from psycopg.conninfo import make_conninfo
from psycopg.types.enum import EnumInfo, register_enum
from psycopg.types.json import Jsonb
from psycopg.types.range import Range

from factories.jobs import enqueue, make_kind, rows, value
from jobrunner import Jobs
from jobrunner.testing import FakeContext, call, eager, run_due
from jobrunner.worker.finish.writes import committer
from runnerkit import drain
from servers.pgbouncer import pgbouncer, through

KIND = "scripted"
SEED = 41
GENERATED = 25
# What the operator has configured. PgBouncer applies the time zone for its client, and the rest in connect_query.
TIME_ZONE = "Asia/Tokyo"
SETTINGS = {"search_path": "shop", "statement_timeout": "90000", "app.region": "north"}
SCHEMA = """
    create schema shop; create schema mdm_monitor; create schema hidden;
    create table public.seen (id bigint generated always as identity, script int, value text);
    create table public.typed (n int); create table shop.typed (n text);
    create table mdm_monitor.typed (n numeric(9, 2));
    create type hidden.mood as enum ('glad');
    create table public.slot (script int, n int, unique (script, n) deferrable);
    create table public.node (script int, n int, parent int, primary key (script, n),
      foreign key (script, parent) references public.node initially deferred);
    create table public.ledger (script int, tenant text, amount int);
    alter table public.ledger enable row level security;
    create policy own on public.ledger using (tenant = current_setting('app.tenant', true));
    create function public.check_balance() returns trigger language plpgsql as $$
    begin
      if (select sum(amount) from public.ledger where script = new.script) <> 0 then
        raise check_violation using message = 'unbalanced';
      end if;
      return null;
    end $$;
    create constraint trigger balanced after insert on public.ledger initially deferred
      for each row execute function public.check_balance();
    create function public.enter(zone text) returns text language sql
      as $$ select set_config('timezone', zone, true) $$;
    create function public.insist() returns void language plpgsql as 'begin assert false; end';
    grant usage on schema shop, mdm_monitor, hidden to public;
    grant all on all tables in schema public, shop, mdm_monitor to public"""
SESSION = "concat_ws(' ', current_user, current_setting('search_path'), current_setting('timezone'), {})".format(
    "current_setting('datestyle'), current_setting('statement_timeout'), current_setting('intervalstyle'), "
    "current_setting('app.region')"
)

Mood = enum.Enum("Mood", "glad")
Item = namedtuple("Item", "number")


class Duration(timedelta):
    """Like that of pendulum, it splits a negative length into negative parts."""

    days = property(lambda self: int(self.total_seconds() / 86400))
    seconds = property(lambda self: int(self.total_seconds()) - self.days * 86400 - 86400 * (self < timedelta(0)))


def see(expression, **params):
    return f"insert into public.seen (script, value) select %(script)s, cast(({expression}) as text)", params


def setting(name, to, *, local=True):
    return "select set_config(%(name)s, %(to)s, %(local)s)", {"name": name, "to": to, "local": local}


def insert(table, *values):
    return f"insert into public.{table} values " + ", ".join(f"(%(script)s, {each})" for each in values), {}


def ledger(*amounts):
    entries = [insert("ledger", f"'acme', {amount}") for amount in amounts]
    return [setting("role", "mdm_monitor"), setting("app.tenant", "acme"), *entries]


VALUES = [
    *(None, True, -7, 2**40, 2**70, 0.1, 1e-320, float("nan"), Decimal("-1.50"), b"\\\0\xff", UUID(int=7), Mood.glad),
    *("", "it's 100% {text} :name $1 \\ é 😀", [1, None], [["a,b"], ['"']], Jsonb({"a": [1.5]}), ip_network("::/0")),
    *(date(2027, 1, 2), time(9, 30), datetime(2027, 1, 2, 9), datetime(2027, 1, 2, 9, tzinfo=UTC), Range(1, 5)),
    *(timedelta(days=-1, seconds=5), timedelta(microseconds=1), Duration(hours=-2)),
]
CHANGES = [
    *(setting("timezone", zone, local=local) for zone in ("UTC", "America/Lima") for local in (True, False)),
    *(setting("datestyle", style) for style in ("iso, dmy", "iso, mdy")),
    *(setting("search_path", path, local=local) for path in ("public", '"$user", public') for local in (True, False)),
    *(setting("role", "mdm_monitor", local=local) for local in (True, False)),
    *((("select public.enter(%(zone)s)"), {"zone": zone}) for zone in ("UTC", "America/Lima")),
]
PROBES = [
    see(SESSION),
    see("extract(epoch from timestamptz '2027-01-01 09:00')"),
    see("extract(epoch from cast(%(text)s as timestamptz))", text="2027-01-01 09:00"),
    see("extract(month from date '01/02/2027')"),
    see("coalesce(%(text)s, (select n from typed))", text="007"),
]
FAILURES = [see("1 / %(zero)s", zero=0), see("select from nowhere"), ("select public.insist()", {})]
SCRIPTS = [
    [see("%(value)s", value=each) for each in VALUES],
    *([PROBES[0], *PROBES] for _ in range(3)),
    *([setting("search_path", '"$user", public'), setting("role", role), PROBES[-1]] for role in ["none"] * 3),
    [setting("search_path", '"$user", public'), setting("role", "mdm_monitor"), PROBES[-1]],
    *([("select public.enter(%(zone)s)", {"zone": zone}), PROBES[1]] for zone in ("UTC", "UTC", "America/Lima")),
    [*ledger(5, -5), PROBES[0]],
    [*ledger(5, -4), PROBES[0]],
    [insert("node", "1, 2"), insert("node", "2, null"), PROBES[0]],
    [insert("node", "1, 2"), PROBES[0]],
    [insert("slot", 1, 2), ("update public.slot set n = 3 - n where script = %(script)s", {}), PROBES[0]],
    [insert("slot", 1, 1), ("delete from public.slot where script = %(script)s", {}), PROBES[0]],
    *([PROBES[0], failure] for failure in FAILURES),
]


def generated(random):
    def statement():
        [pool] = random.choices([CHANGES, PROBES, VALUES, FAILURES], weights=[10, 10, 5, 1])
        return see("%(value)s", value=random.choice(pool)) if pool is VALUES else random.choice(pool)

    return [statement() for _ in range(random.randint(1, 6))]


SCRIPTS += map(generated, [Random(SEED)] * GENERATED)


def play(execute, number):
    for sql, params in SCRIPTS[number]:
        execute(sql, {**params, "script": number})


def write(ctx, number):
    play(ctx.write, number)


async def write_async(ctx, number):
    play(ctx.write, number)


def connection(ctx, number):
    play(ctx.connection().execute, number)


def write_beside_connection(ctx, number):
    ctx.connection()
    play(ctx.write, number)


def last_chunk(ctx, number):
    with ctx.chunk() as chunk:
        play(chunk.connection.execute, number)
        chunk.finish()


def write_before_last_chunk(ctx, number):
    play(ctx.write, number)
    with ctx.chunk() as chunk:
        chunk.finish()


def bulk_write(ctx, items):
    play(ctx.write, items[0].number)


def bulk_connection(ctx, items):
    play(ctx.connection().execute, items[0].number)


def outcome(db, errors):
    """Return and remove what the scripts have stored, by script, and add the names of their errors."""
    stored = dict(db.execute("select script, array_agg(value order by id) from public.seen group by 1").fetchall())
    db.execute("truncate public.seen, public.slot, public.node, public.ledger")
    return {number: (errors.get(number), stored.get(number)) for number in range(len(SCRIPTS))}


@pytest.fixture
def db(fresh_dsn, connect, monkeypatch):
    monkeypatch.setenv("PGTZ", TIME_ZONE)
    monkeypatch.setattr(committer, "QUICK_TIMEOUT_SECONDS", 600)  # so that jobs share their commits on any machine
    monkeypatch.setattr(committer, "SLOW_SECONDS", 600)
    db = connect(dsn=fresh_dsn)
    db.execute(SCHEMA)
    make_kind(db, KIND, max_attempts=1)
    adapters = AdaptersMap(psycopg.adapters)
    register_enum(EnumInfo.fetch(db, "hidden.mood"), adapters, Mood)
    monkeypatch.setattr(psycopg, "adapters", adapters)
    monkeypatch.setattr(psycopg.postgres, "adapters", adapters)
    return db


@pytest.fixture
def configured(fresh_dsn):
    return make_conninfo(fresh_dsn, options=" ".join(f"-c {name}={to}" for name, to in SETTINGS.items()))


@pytest.fixture
def expected(db, configured):
    errors = {}
    with psycopg.connect(configured, prepare_threshold=None) as plain:
        for number in range(len(SCRIPTS)):
            try:
                play(plain.execute, number)
                plain.commit()
            except psycopg.Error as error:
                errors[number] = type(error).__name__
                plain.rollback()
            plain.execute("reset role; reset all")
            plain.commit()
    found = outcome(db, errors)
    assert {"CheckViolation", "ForeignKeyViolation", "UniqueViolation", "AssertFailure"} < set(errors.values())
    return found


def in_runner(request, jobs, dsn):
    drain(dsn, jobs, concurrency=8)


def behind_pooler(request, jobs, dsn):
    connect_query = "; ".join(f"set {name} = {to}" for name, to in SETTINGS.items())
    connect_query += '; set mdm.keep_settings = "app.region, app.never_set"'
    with (
        pgbouncer(request.getfixturevalue("pg_server").server, connect_query=connect_query) as port,
        ExitStack() as stack,
    ):
        drain(through(dsn, port), jobs, pooler=True, concurrency=3)
        clients = [stack.enter_context(psycopg.connect(through(dsn, port))) for _ in range(4)]  # the whole pool
        sessions = {value(client, f"select {SESSION}") for client in clients}
    with psycopg.connect(dsn) as direct:
        assert sessions == {value(direct, f"select {SESSION}")}


def in_run_due(request, jobs, dsn):
    with psycopg.connect(dsn) as test:
        run_due(test, jobs, raise_errors=False)


WAYS = [write, write_async, connection, write_beside_connection, last_chunk, write_before_last_chunk]
BULK_WAYS = [bulk_write, bulk_connection]
QUICK = {(write, in_runner), (write, behind_pooler), (write, in_run_due), (connection, in_runner)}


def kind_of(jobs, way):
    return jobs.bulk(Item, name=KIND, size=1)(way) if way in BULK_WAYS else jobs.handler(KIND)(way)


def stored_errors(db):
    dead = rows(db, "select (payload -> 'number')::int as number, last_error from mdm.aa_job where status <> 'done'")
    return {row["number"]: row["last_error"].split()[0].rstrip(":") for row in dead}


@pytest.mark.parametrize(
    ("way", "place"),
    [
        pytest.param(way, place, marks=[] if (way, place) in QUICK else pytest.mark.slow)
        for way in WAYS + BULK_WAYS
        for place in (in_runner, behind_pooler, in_run_due)
    ],
)
def test_job_stores_what_plain_psycopg_stores(request, db, configured, expected, way, place):
    jobs = Jobs()
    kind_of(jobs, way)
    for number in range(len(SCRIPTS)):
        enqueue(db, KIND, {"number": number})
    place(request, jobs, configured)
    if way is write and place is not in_run_due:
        assert value(db, "select count(distinct xmin::text) < count(distinct script) from public.seen"), "none shared"
    assert outcome(db, stored_errors(db)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS + BULK_WAYS)
@pytest.mark.parametrize("helper", ["call", "eager"])
def test_helper_raises_what_plain_psycopg_raises(db, configured, expected, way, helper):
    kind = kind_of(Jobs(), way)
    errors = {}
    with psycopg.connect(configured) as test, eager():
        for number in range(len(SCRIPTS)):
            try:
                with test.transaction():
                    if helper == "eager":
                        kind.enqueue(test, number=number)
                    elif asyncio.iscoroutine(result := call(kind, {"number": number}, FakeContext(test))):
                        asyncio.run(result)
            except psycopg.Error as error:
                errors[number] = type(error).__name__
    assert outcome(db, errors) == expected
