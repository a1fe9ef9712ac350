"""`Jobs`: handlers get their payload by name, the runner takes it for HANDLERS, and what does not fit is refused."""

import runpy
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

import pytest
from psycopg.types.json import Jsonb
from pydantic import BaseModel, Field

from factories.jobs import Connection, enqueue, job, make_kind, rows, statuses
from jobrunner import Context, Job, Jobs
from jobrunner.errors import UsageError
from jobrunner.model.job import needs
from runnerkit import drain, run

if TYPE_CHECKING:
    from fractions import Fraction


class Size(Enum):
    SMALL = "s"
    LARGE = "l"


@dataclass
class Address:
    city: str
    since: date
    size: Size = Size.SMALL


class Parcel(BaseModel):
    model_config = {"strict": True}

    grams: Decimal = Field(alias="weight")
    sent_at: datetime


@pytest.fixture
def jobs() -> Jobs:
    return Jobs()


def test_handler_gets_what_it_was_enqueued_with(conn: Connection, dsn: str, jobs: Jobs) -> None:
    seen: dict[str, Any] = {}

    @jobs.handler
    def ship(
        job: Job,
        ctx: Context,
        to: Address,
        also: list[Address],
        by_name: dict[str, Address],
        parcel: Parcel,
        price: Decimal,
        by: UUID | None = None,
        note: str | None = None,
        **more: Any,
    ) -> None:
        seen.update(locals())

    make_kind(conn, "ship")
    given: dict[str, Any] = {
        "to": Address("Rome", date(2030, 1, 31), Size.LARGE),
        "also": [Address("Oslo", date(1999, 12, 31))],
        "by_name": {"ada": Address("Oslo", date(1999, 12, 31))},
        "parcel": Parcel(weight=Decimal("0.10"), sent_at=datetime(2030, 1, 31, 12, tzinfo=UTC)),
        "price": Decimal("19.90"),
        "by": uuid4(),
        "colour": ["red"],
        "self": 1,
    }
    job_id = ship.enqueue(conn, **given)
    drain(dsn, jobs)
    assert statuses(conn) == {"done": 1}
    assert seen.pop("more") == {"colour": given.pop("colour"), "self": given.pop("self")}
    assert seen.pop("job").id == job_id
    assert seen.pop("ctx").logger.extra["job_id"] == job_id
    assert seen.pop("seen") is seen
    assert seen == {**given, "note": None}


def test_handler_of_job_and_ctx_alone_reads_the_payload_itself(conn: Connection, dsn: str, jobs: Jobs) -> None:
    seen: list[Any] = []
    jobs.handler("old")(lambda job, ctx: seen.append(job.payload))
    make_kind(conn, "old")
    enqueue(conn, "old", {"any": "thing"})
    drain(dsn, jobs)
    assert seen == [{"any": "thing"}]


def test_arguments_may_stand_in_their_order(jobs: Jobs) -> None:
    @jobs.handler
    def move(ctx: Context, source: str, target: str = "-", *, copy: bool = False) -> None:
        """Nothing."""

    assert move.new("a", copy=True)["payload"] == {"source": "a", "copy": True}
    for args, kwargs in ((("a", "b", True, 4), {}), (("a",), {"source": "b"})):
        with pytest.raises(TypeError, match="too many arguments"):
            move.new(*args, **kwargs)  # type: ignore[arg-type]


def test_kind_is_still_the_function(jobs: Jobs) -> None:
    @jobs.handler(max_attempts=5)
    def double(number: int) -> int:
        """Twice as much."""
        return 2 * number

    assert (double(3), double.__doc__, double.__name__) == (6, "Twice as much.", "double")


@pytest.mark.parametrize(
    ("given", "complaint"),
    [
        ({}, "order_id is missing"),
        ({"order_id": 7, "colour": "red"}, "colour is unknown"),
        ({"oder_id": 7}, "order_id is missing, oder_id is unknown"),
    ],
)
def test_payload_that_does_not_fit_is_refused_at_the_enqueue_and_retried_by_sql(
    conn: Connection, dsn: str, jobs: Jobs, given: dict[str, Any], complaint: str
) -> None:
    @jobs.handler
    def ship_order(ctx: Context, order_id: int, note: str = "-") -> None:
        raise AssertionError("was called")

    make_kind(conn, "ship_order")
    said = f"ship_order(order_id: int, note: str = '-'): {complaint}"
    with pytest.raises(TypeError) as caught:
        ship_order.enqueue(conn, **given)
    assert (str(caught.value), statuses(conn)) == (said, {})
    job_id = enqueue(conn, "ship_order", given)
    drain(dsn, jobs)
    found = job(conn, job_id)
    assert (found["status"], found["attempts"]) == ("pending", 1)
    assert found["last_error"] == f"PayloadError: the payload does not fit {said}"


@pytest.mark.parametrize("value", ["yesterday", None, 7, {"a": 1}])
def test_value_that_an_annotation_refuses_fails_the_attempt(conn: Connection, dsn: str, jobs: Jobs, value: Any) -> None:
    @jobs.handler
    def remind(at: datetime, to: Address | None = None) -> None:
        raise AssertionError("was called")

    make_kind(conn, "remind", max_attempts=1)
    job_id = enqueue(conn, "remind", {"at": value})
    drain(dsn, jobs)
    assert job(conn, job_id)["status"] == "dlq"
    assert job(conn, job_id)["last_error"].startswith("PayloadError: the payload does not fit remind(at: datetime, ")


@pytest.mark.parametrize("value", [object(), {1, 2}, float("nan")])
def test_value_that_json_cannot_hold_is_refused_at_the_enqueue(conn: Connection, jobs: Jobs, value: Any) -> None:
    @jobs.handler
    def send(thing: Any) -> None:
        """Nothing."""

    make_kind(conn, "send")
    with pytest.raises((TypeError, ValueError), match="JSON"):
        send.enqueue(conn, thing=value)
    assert statuses(conn) == {}


def test_many_that_new_has_not_made_are_refused(conn: Connection, jobs: Jobs) -> None:
    @jobs.handler
    def ship(order_id: int) -> None: ...

    with pytest.raises(TypeError, match=r"`new`: \[ship_order.new\(order_id=7\), ...\]"):
        jobs.enqueue_many(conn, [ship])  # type: ignore[list-item]


def test_annotation_for_type_checkers_only_is_refused_at_the_start(jobs: Jobs) -> None:
    @jobs.handler
    def cut(share: Fraction) -> None:
        """Nothing."""

    with pytest.raises(UsageError, match=r"^cut\(share: Fraction\): name 'Fraction' is not defined: import it"):
        dict(jobs)


def test_two_files_loaded_under_one_module_name_cannot_share_a_kind(jobs, tmp_path):
    for name in ("shop.py", "mail.py"):
        (tmp_path / name).write_text("@jobs.handler\ndef send(): ...\n")
    runpy.run_path(tmp_path / "shop.py", {"jobs": jobs})
    with pytest.raises(ValueError, match="kind send has two handlers"):
        runpy.run_path(tmp_path / "mail.py", {"jobs": jobs})


def test_wrong_handlers_and_settings_are_refused_at_the_import(jobs: Jobs) -> None:
    jobs.handler("a")(lambda: None)
    with pytest.raises(ValueError, match="kind a has two handlers"):
        jobs.handler("a")(lambda: None)
    with pytest.raises(TypeError, match=r"f\(a, /\): the payload fills parameters by name"):
        jobs.handler("f")(lambda a, /: None)
    with pytest.raises(TypeError, match="retries is unknown: use description, max_attempts, "):
        jobs.handler(retries=3)  # type: ignore[call-overload]
    with pytest.raises(ValueError, match="base_delay='10 parsecs' is not a duration"):
        jobs.handler(base_delay="10 parsecs")
    with pytest.raises(ValueError, match="timeout='300' is not a duration: use \"30s\""):
        jobs.handler(timeout="300")  # type: ignore[call-overload]
    with pytest.raises(TypeError, match=r'write @jobs.every\("0 2 \* \* \*"\)'):
        jobs.every(lambda: None)  # type: ignore[arg-type]


def test_option_among_the_parameters_is_shown_its_place(jobs: Jobs) -> None:
    ship = jobs.handler("ship")(lambda order_id: None)
    with pytest.raises(TypeError) as caught:
        ship.new(order_id=7, key="order-7")
    assert str(caught.value) == "ship(order_id): key is unknown: write an option as .options(key=...).enqueue(...)"


def test_scheduled_handler_needs_no_payload(jobs: Jobs) -> None:
    def nightly(ctx: Context, days: int) -> None:
        """Nothing."""

    with pytest.raises(TypeError, match="days is missing"):
        jobs.every("0 2 * * *")(nightly)
    nightly.__defaults__ = (1,)
    jobs.every("0 2 * * *")(nightly)


def test_settings_are_those_of_the_registry(conn: Connection, jobs: Jobs) -> None:
    @jobs.handler(
        description="d", max_attempts=3, base_delay="1.5s", max_delay="2h", jitter=0, priority=7, timeout="5m",
        stale_ttl=timedelta(minutes=1), retention_done="1d", retention_dlq=None, retention_failed="3d",
        audit_level="exceptions", tenant_required=True, redact=("card",),
    )  # fmt: skip
    def pay() -> None:
        """Nothing."""

    conn.execute("select mdm.set_job_kind('pay', %s)", [Jsonb(pay.kind_settings)])
    [row] = rows(conn, "select * from mdm.aa_job_kind where job_kind = 'pay'")
    hours = timedelta(hours=1)
    assert row | {
        "base_delay": timedelta(seconds=1.5), "max_delay": 2 * hours, "handler_timeout": timedelta(minutes=5),
        "stale_ttl": timedelta(minutes=1), "retention_done": 24 * hours, "retention_dlq": None, "redact": ["card"],
        "retention_failed": 72 * hours, "max_attempts": 3, "priority": 7, "jitter": 0, "description": "d",
        "audit_level": "exceptions", "tenant_required": True,
    } == row  # fmt: skip


def test_needs_marks_a_handler_above_and_below(jobs: Jobs) -> None:
    mark = needs("SCALES_URL", "the address of the scales")
    mark(jobs.handler("above")(lambda: None))
    jobs.handler("below")(mark(lambda: None))
    assert [vars(handler)["needs"].variable for handler in jobs.values()] == ["SCALES_URL"] * 2


@pytest.mark.slow
def test_runner_takes_jobs_of_a_module(conn: Connection, dsn: str, tmp_path: Path) -> None:
    (tmp_path / "shop_jobs.py").write_text(
        "from jobrunner import Jobs\n\njobs = Jobs()\n\n\n@jobs.handler\ndef ship_order(ctx, order_id: int):\n"
        "    ctx.connection().execute('insert into mdm.aa_tenant values (gen_random_uuid(), %s)', [order_id])\n"
    )
    make_kind(conn, "ship_order")
    enqueue(conn, "ship_order", {"order_id": 7})
    here = {"PYTHONPATH": str(tmp_path)}
    code, out, err = run(dsn, "--handlers", "shop_jobs", "--kinds", "ship_order", "--drain", **here)
    assert (code, out[:7], err) == (0, "done 1,", "")
    assert conn.execute("select name from mdm.aa_tenant").fetchall() == [("7",)]
    assert "shop_jobs.ship_order " in run(dsn, "kinds", "--handlers", "shop_jobs", **here)[1]


def test_name_of_a_kind_may_be_a_keyword():
    jobs = Jobs()
    jobs.handler(name="a", max_attempts=2)(lambda: None)
    jobs.handler(lambda: None, name="b")
    jobs.handler(max_attempts=2)(name="c")(lambda: None)
    assert list(jobs) == ["a", "b", "c"]
    with pytest.raises(TypeError, match="two names"):
        jobs.handler("d", name="e")
