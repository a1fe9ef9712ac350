"""next_time: cron texts as cronsim reads them, the nights when clocks are changed, and what is refused."""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

import psycopg
import pytest
from cronsim import CronSim, CronSimError

from factories.jobs import Connection, refused, value

FIELDS = [(0, 59, []), (0, 23, []), (1, 31, []), (1, 12, ["jan", "FEB", "Dec"]), (0, 7, ["sun", "MON", "Sat"])]
HORIZON = timedelta(days=2990)
Instants = Iterator[datetime]


def part(random: Random, first: int, last: int, names: list[str]) -> str:
    """A number, a name, a range or a step."""
    start = random.randint(first, last)
    end, step = random.randint(min(start + 1, last), last), random.randint(1, 20)
    shapes = ["*", str(start), str(start), f"*/{step}", f"{start}/{step}", random.choice(names or ["*"])]
    return random.choice([*shapes, f"{start}-{end}", f"{start}-{end}/{step}"] if end > start else shapes)


def cron_text(random: Random) -> str:
    """A text of five fields, some of them lists."""
    return " ".join(
        "*" if random.random() < 0.3 else ",".join(part(random, *field) for _ in range(random.choice([1, 1, 2, 3])))
        for field in FIELDS
    )


def expected(text: str, after: datetime) -> datetime | None:
    """What cronsim says, None when that is never or too far away."""
    try:
        found = next(CronSim(text, after))
    except CronSimError, StopIteration:
        return None
    return found if found - after < HORIZON else None


def next_time(conn: Connection, text: str, after: datetime, zone: str = "UTC") -> datetime | None:
    """The next time, None when that never comes."""
    try:
        found: datetime = value(conn, "select mdm.next_time(%s, %s, %s)", text, zone, after)
    except psycopg.Error as error:
        if error.sqlstate != "MJ005":
            raise
        return None
    return found


@pytest.mark.slow
def test_next_time_is_what_cronsim_says(conn: Connection) -> None:
    random = Random(15)
    times = 0
    for _ in range(600):
        text = cron_text(random)
        after = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=random.randrange(9 * 365 * 86400))
        found = next_time(conn, text, after)
        assert found == expected(text, after), (text, after)
        times += found is not None
    assert times > 400


@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "Asia/Kolkata"])
@pytest.mark.parametrize("text", ["*/20 * * * *", "0 * * * *", "7 * * * 0", "*/15 */1 * * *"])
def test_what_comes_every_hour_goes_on_through_changes_of_the_clock(conn: Connection, zone: str, text: str) -> None:
    for day in (datetime(2026, 3, 28, 20, tzinfo=UTC), datetime(2026, 10, 24, 20, tzinfo=UTC)):
        at = day
        for _ in range(40):
            simulated = next(CronSim(text, at.astimezone(ZoneInfo(zone)))).astimezone(UTC)
            assert next_time(conn, text, at, zone).astimezone(UTC) == simulated
            at = simulated


def series(conn: Connection, text: str, after: str, zone: str, count: int) -> list[str]:
    """The next times, in UTC."""
    found, at = [], datetime.fromisoformat(after)
    for _ in range(count):
        at = (next_time(conn, text, at, zone) or at).astimezone(UTC)
        found.append(f"{at:%d %H:%M}")
    return found


@pytest.mark.parametrize(
    ("text", "after", "zone", "times"),
    [
        # there is no half past two on 29 March: it is half past three in summer time
        ("30 2 * * *", "2026-03-28T00:00Z", "Europe/Berlin", ["28 01:30", "29 01:30", "30 00:30"]),
        ("0 2,3 * * *", "2026-03-28T12:00Z", "Europe/Berlin", ["29 01:00", "30 00:00", "30 01:00"]),
        # on 25 October half past two comes twice
        ("30 2 * * *", "2026-10-24T12:00Z", "Europe/Berlin", ["25 00:30", "26 01:30", "27 01:30"]),
        ("*/30 2 * * *", "2026-10-24T12:00Z", "Europe/Berlin", ["25 00:00", "25 00:30", "26 01:00"]),
        ("0 */2 * * *", "2026-10-24T23:00Z", "Europe/Berlin", ["25 00:00", "25 03:00", "25 05:00"]),
        # half an hour, and a change at midnight
        ("15 2 * * *", "2026-10-03T00:00Z", "Australia/Lord_Howe", ["03 15:45", "04 15:15", "05 15:15"]),
        ("0 0 * * *", "2026-03-28T00:00Z", "Asia/Beirut", ["28 22:00", "29 21:00", "30 21:00"]),
    ],
)
def test_a_time_that_is_skipped_or_doubled_comes_once(
    conn: Connection, text: str, after: str, zone: str, times: list[str]
) -> None:
    assert series(conn, text, after, zone, 3) == times


@pytest.mark.parametrize(
    ("text", "match"),
    [
        ("* " * 500_000, "has more than the five fields of a cron expression"),
        ("0 0 1 1 *" + " " * 500_000, "has more than the five fields of a cron expression"),
        *[(text, "has fewer than the five fields") for text in ("", None, "0 2 * *", "30", "@reboot")],
        ("0 0 2 * * *", "has more than the five fields of a cron expression"),
        ("@daily * * * *", "'@daily' is not a valid minute"),
        ("60 * * * *", "'60' is not a valid minute"),
        ("0 24 * * *", "'24' is not a valid hour"),
        ("0 0 0 * *", "'0' is not a valid day of the month"),
        ("0 0 * jam *", "'jam' is not a valid month"),
        ("0 0 * * 8", "'8' is not a valid weekday"),
        ("0 0 * * mond", "'mond' is not a valid weekday"),
        ("0 L * * *", "'L' is not a valid hour"),
        *[(text, "not a valid interval") for text in ("0s", "-5m", "1.5s", "02:00", "1 month", "1y", "P1M")],
        ("*/0 * * * *", "is not a valid minute"),
        ("5-1 * * * *", "is not a valid minute"),
        ("1,,2 * * * *", "is not a valid minute"),
        ("-1 * * * *", "is not a valid minute"),
        ("0 0 31 2 *", "never matches"),
        ("0 0 31 feb,apr,jun *", "never matches"),
    ],
)
def test_next_time_refuses_an_invalid_expression(conn: Connection, text: str, match: str) -> None:
    with refused("MJ005", match=match):
        conn.execute("select mdm.next_time(%s)", (text,))


def test_next_time_takes_a_text_as_it_comes_out_of_a_file(conn: Connection) -> None:
    assert next_time(conn, "\t0 0\t1 1  *\r\n", datetime(2026, 1, 2, tzinfo=UTC)) == datetime(2027, 1, 1, tzinfo=UTC)


def test_next_time_of_a_text_that_says_the_same_often(conn: Connection) -> None:
    text = f"{','.join('*' * 50)} {','.join('*' * 40)} * * *"
    conn.execute("set statement_timeout = '60s'")
    assert series(conn, text, "2026-01-01T00:00Z", "UTC", 2) == ["01 00:01", "01 00:02"]


def test_next_time_names_an_unknown_zone(conn: Connection) -> None:
    with refused("22023", match="Mars/Base"):
        conn.execute("select mdm.next_time('* * * * *', 'Mars/Base')")


def test_next_time_is_the_same_in_every_session(conn: Connection) -> None:
    conn.execute("set timezone = 'America/New_York'")
    assert series(conn, "30 2 * * *", "2026-03-07T12:00Z", "Europe/Berlin", 2) == ["08 01:30", "09 01:30"]


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("@hourly", "2028-02-09T11:00"),
        ("@daily", "2028-02-10"),
        (" @Midnight\n", "2028-02-10"),
        ("@weekly", "2028-02-13"),
        ("@monthly", "2028-03-01"),
        ("@yearly", "2029-01-01"),
        ("@annually", "2029-01-01"),
        ("0 0 L * *", "2028-02-29"),
        ("0 0 $ April *", "2028-04-30"),
        ("0 0 1,l * *", "2028-02-29"),
        ("0 0 * * Monday", "2028-02-14"),
        ("0 0 1 2 mon", "2028-02-14"),
        ("30s", "2028-02-09T10:20:30"),
        ("10 seconds", "2028-02-09T10:20:20"),
        ("1h30m", "2028-02-09T10:30"),
        ("1 day", "2028-02-10"),
        ("1w", "2028-02-14"),
    ],
)
def test_next_time_takes_macros_names_last_days_and_intervals(conn: Connection, text: str, first: str) -> None:
    wednesday = datetime(2028, 2, 9, 10, 20, 10, tzinfo=UTC)
    assert next_time(conn, text, wednesday) == datetime.fromisoformat(first).replace(tzinfo=UTC)


def test_plus_before_the_weekday_requires_both_day_fields(conn: Connection) -> None:
    after = datetime(2031, 1, 1, 12, tzinfo=UTC)
    assert next_time(conn, "0 3 1-7 * mon", after) == datetime(2031, 1, 2, 3, tzinfo=UTC)
    assert next_time(conn, "0 3 1-7 * +mon", after) == datetime(2031, 1, 6, 3, tzinfo=UTC)


def test_a_range_may_end_on_sunday(conn: Connection) -> None:
    assert series(conn, "0 0 * * sat-sun", "2028-02-09T00:00Z", "UTC", 3) == ["12 00:00", "13 00:00", "19 00:00"]


@pytest.mark.parametrize(("zone", "hour"), [("CET", 7), ("met", 7), ("EET", 6), ("WET", 8), ("EST5EDT", 13)])
def test_zones_named_like_an_abbreviation_follow_summer_time(conn: Connection, zone: str, hour: int) -> None:
    assert series(conn, "15 9 1 1,7 *", "2026-06-01T00:00Z", zone, 2) == [f"01 {hour:02}:15", f"01 {hour + 1:02}:15"]


@pytest.mark.parametrize("zone", ["UTC+1", "GMT-10", "+01:00", "2"])
def test_next_time_refuses_an_offset_as_a_zone(conn: Connection, zone: str) -> None:
    with refused("MJ005", match="is an offset"):
        conn.execute("select mdm.next_time('@daily', %s)", (zone,))


@pytest.mark.parametrize(
    ("text", "suggestion"),
    [
        ("0 22-2 * * *", "22-23,0-2"),
        ("0 12,23-0 * * *", "12,23,0"),
        ("0 21-4/2 * * *", "21,23,1,3"),
        ("0 0 28-3 * *", "28-31,1-3"),
        ("0 0 * nov-feb *", "nov-dec,jan-feb"),
        ("0 0 * * fri-mon", "fri-sat,sun-mon"),
        ("0 0 * * 7-2", "0-2"),
        ("0 9 * * mon#2", "0 9 8-14 * +mon"),
        ("0 9 ? 3 5#5", "0 9 29-31 3 +5"),
    ],
)
def test_error_suggests_what_to_write_instead(conn, text, suggestion):
    with refused("MJ005") as raised:
        conn.execute("select mdm.next_time(%s)", (text,))
    assert re.search(r"Write (.*?)(\.|, )", raised.value.diag.message_hint)[1] == suggestion
    corrected = suggestion if "#" in text else re.sub(r"\S*-\S*", suggestion, text)
    assert next_time(conn, corrected, datetime(2031, 1, 1, tzinfo=UTC))


@pytest.mark.parametrize(("text", "days"), [("0 0 ? * mon", ["06", "13"]), ("0 0 15 * ?", ["15", "15"])])
def test_question_mark_leaves_a_day_field_open(conn, text, days):
    assert series(conn, text, "2031-01-01T00:00Z", "UTC", 2) == [f"{day} 00:00" for day in days]


def test_day_field_that_begins_with_a_star_requires_both_to_match(conn):
    assert series(conn, "0 0 */2 * mon", "2031-01-01T00:00Z", "UTC", 3) == ["13 00:00", "27 00:00", "03 00:00"]
