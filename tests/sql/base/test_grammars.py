"""Durations and times mean the same in Python and in SQL, and ambiguous ones are refused by both."""

from datetime import UTC, datetime, timedelta, timezone
from random import Random

import pytest
from psycopg.types.json import Jsonb

from factories.jobs import Connection, call, job, make_job, make_kind, refused, statuses, value
from jobrunner.model.settings import Options, Settings, columns, schedule
from jobrunner.util.durations import MONTHS_PER_UNIT, SECONDS_PER_UNIT, parse_duration, parse_time

UNITS = [*SECONDS_PER_UNIT, *MONTHS_PER_UNIT]
DURATIONS = {
    5400: ["90m", "1h30m", "1.5 Hours", "1 hour, 30 mins", " 90\u00a0min\r\n", "PT1H30M", "01:30:00", "1:30"],
    604800: ["1w", "604800s", "7 days", "P1W", "6 days, 24:00:00", "@ 168 hours"],
    0.25: ["250ms", ".25s", "0:00:00.25"],
    -1: ["-1s", "-00:00:01"],
    2592000: ["1 month", "P1M"],
    31557600: ["1y", "12 months"],
}
NOT_DURATIONS = ["", "1,5 hours", "1 000 s", "1h30", "1M", "1e3s", "P", "٣s", "1:75", "h"]
NOT_TIMES = [
    *("05.01.2026", "03/04/2030", "03-04-30 12:00Z", "01-Feb-03", "03-Apr-30 12:00 +0100", "2030-02-30T12:00:00Z"),
    *("2030-01-31 12:00 UTC+1", "2030-01-31T12:00:00 CET+1", "Thu Jan 31 2030 12:00:00 GMT+0100", "2030-01-31 UTC-3"),
    *("", "12:00", "-2h", "in 2h ago", "2030", "1893456000", "1,5h"),
]


def in_python(text: str) -> timedelta | None:
    try:
        return parse_duration(text)
    except ValueError:
        return None


def in_sql(conn: Connection, texts: list[str]) -> list[timedelta | None]:
    return [row[0] for row in conn.execute("select mdm._parse_duration(unnest(%s::text[]))", [texts])]


def test_durations_have_these_values(conn: Connection) -> None:
    for seconds, texts in DURATIONS.items():
        assert in_sql(conn, texts) == list(map(in_python, texts)) == [timedelta(seconds=seconds)] * len(texts)


def test_invalid_durations_are_refused(conn: Connection) -> None:
    for text in NOT_DURATIONS:
        assert in_python(text) is None
        with refused("MJ005", match="retention_done is not a duration"):
            make_kind(conn, "reindex", retention_done=text)


def test_every_unit_has_the_value_that_postgresql_gives_it(conn: Connection) -> None:
    texts = [f"{number} {unit}" for unit in UNITS for number in (1, 14, 365)]
    found = conn.execute("select make_interval(secs => extract(epoch from unnest(%s::text[])::interval))", [texts])
    assert in_sql(conn, texts) == list(map(in_python, texts)) == [row[0] for row in found]


def test_both_parsers_agree_on_mistyped_durations(conn: Connection) -> None:
    random = Random(1)
    valid = [text for texts in DURATIONS.values() for text in texts]
    texts = []
    for _ in range(3000):
        text = random.choice([random.choice(valid), f"{random.uniform(0, 99):.7f}{random.choice(UNITS)}"])
        place = random.randint(0, len(text))
        typo = random.choice([*"0159 .,:-+\tMPTdhms\u212a", "9" * 40, random.choice(valid), ""])
        texts.append(text[:place] + typo + text[place + random.randint(0, 1) :])
    parsed = {text: in_python(text) for text in texts}
    assert dict(zip(texts, in_sql(conn, texts), strict=True)) == parsed
    assert 500 < sum(each is not None for each in parsed.values()) < 2000


def test_a_timedelta_survives_the_way_into_a_setting(conn: Connection) -> None:
    random = Random(2)
    for digits in range(1, 16):
        duration = timedelta(microseconds=random.randrange(10**digits))
        make_kind(conn, "k", **columns({"retention_done": duration}, Settings))
        assert value(conn, "select retention_done from mdm.aa_job_kind where job_kind = 'k'") == duration
        assert parse_duration(str(duration)) == parse_duration(schedule(duration)["cron"]) == duration


@pytest.mark.parametrize("style", ["ISO, MDY", "ISO, DMY"])
def test_iso_times_round_trip_in_any_session(conn: Connection, style: str) -> None:
    conn.execute("select set_config('datestyle', %s, false), set_config('timezone', 'Asia/Tokyo', false)", [style])
    random = Random(3)
    for _ in range(300):
        zone = timezone(timedelta(minutes=15 * random.choice([0, random.randint(-48, 56)])))
        time = datetime.fromtimestamp(random.uniform(0, 2**33), zone)
        text = time.isoformat(random.choice("T "), random.choice(["hours", "minutes", "seconds", "microseconds"]))
        expected = datetime.fromisoformat(text)
        basic = text.replace("-", "", 2).replace(":", "")
        utc = text.replace("+00:00", random.choice(["Z", " UTC"]))
        text = random.choice([text, basic, utc, f" {text.lower()}\r\n", text.replace(".", ",")])
        assert parse_time(text) == value(conn, "select mdm._parse_time(%s, 'at', false)", text) == expected, text


@pytest.mark.parametrize(
    ("text", "past", "hours"),
    [("2h", False, 2), ("2h", True, -2), ("in 2 hours", True, 2), ("1 day ago", False, -24)],
)
def test_relative_times(conn: Connection, text: str, past: bool, hours: int) -> None:
    [(now, found)] = conn.execute("select statement_timestamp(), mdm._parse_time(%s, 'at', %s)", [text, past])
    now = now.astimezone(UTC)
    assert found == parse_time(text, past=past, now=now) == now + timedelta(hours=hours)


def test_at_takes_a_duration() -> None:
    for delay in ("1h", timedelta(hours=1)):
        before = datetime.now(UTC)
        assert before <= columns({"at": delay}, Options)["available_at"] - timedelta(hours=1) <= datetime.now(UTC)


def test_ambiguous_times_neither_select_nor_enqueue(conn: Connection) -> None:
    make_job(conn, "dlq")
    for text in NOT_TIMES:
        with pytest.raises(ValueError, match="is not a valid time"):
            parse_time(text)
        with refused("MJ005"):
            call(conn, "discard_jobs", filter={"completed_before": text}, dry_run=False)
        with refused("MJ005"):
            call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": "reindex", "available_at": text}]))
    assert statuses(conn) == {"dlq": 1}


def test_a_filter_counts_a_duration_backward(conn: Connection) -> None:
    make_job(conn, "dlq")
    assert len(call(conn, "discard_jobs", filter={"completed_after": "1h"})) == 1
    assert call(conn, "discard_jobs", filter={"completed_before": "1h"}) == []


def test_sql_takes_its_own_unambiguous_literals(conn: Connection) -> None:
    conn.execute("set timezone = 'Asia/Tokyo'")
    for text in (
        "2030-01-31",
        "2030-01-31 12:00 Europe/Berlin",
        "Thu, 31 Jan 2030 12:00:00 GMT",
        "January 5, 2030",
        "01/31/2030",
    ):
        [row] = call(conn, "enqueue_jobs", jobs=Jsonb([{"job_kind": "reindex", "available_at": text}]))
        assert job(conn, row["job_id"])["available_at"] == value(conn, "select %s::timestamptz", text)


def test_settings_take_the_other_interval_literals_of_postgresql(conn: Connection) -> None:
    query = """select extract(epoch from retention_done) - extract(epoch from %s::interval)
               from mdm.aa_job_kind where job_kind = 'k'"""
    for text in ("1 decade", "1h -5m", "1 day ago", "-1 days +02:00:00", "3 4:05:06", "1-2", "P0000-00-01T02:00:00"):
        make_kind(conn, "k", retention_done=text)
        assert value(conn, query, text) == 0, text


def test_a_session_that_puts_the_day_first_may_do_so(conn: Connection) -> None:
    conn.execute("set datestyle = 'ISO, DMY'")
    assert value(conn, "select mdm._parse_time('05.01.2026', 'at', false) = '2026-01-05'")


def test_python_takes_iso_week_dates() -> None:
    assert parse_time("2030-W05-4T12:00Z") == datetime(2030, 1, 31, 12, tzinfo=UTC)
