"""_error_fingerprint: what thousands of errors have in common, so that they are a few decisions."""

from collections.abc import Callable

import pytest

from factories.jobs import Connection, value


def blanked(conn: Connection, text: str | None) -> str:
    return str(value(conn, "select mdm._error_fingerprint(%s)", text))


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        ("HTTP 503: upstream", "HTTP 503: upstream"),
        ("451 greylisted, try again in 300 s", "451 greylisted, try again in … s"),
        ("550 5.1.1 <ada@example.org>: no such user", "550 … … no such user"),
        ("KeyError: 'name'", "KeyError: 'name'"),
        ("ada@example.org: 550 no such user", "… 550 no such user"),
        ("upstream took 503 ms", "upstream took … ms"),
        ("no order 4711", "no order …"),
        ("job 5d1a9c1e-0000-4000-8000-000000000001 is gone", "job … is gone"),
        ("connect to 10.0.0.7:5432 failed", "connect to … failed"),
        ("[Errno 111] Connection refused", "[Errno …] Connection refused"),
        ("out of paper\nTraceback 1", "out of paper"),
        ("\n  out of paper", "out of paper"),
        ("CRM answered: <html>\r\n<body>", "CRM answered: <html>"),
        ("AssertionError: \nNot equal", "AssertionError:"),
        ("out \t of\rpaper 7 ", "out of paper …"),
        ("", ""),
        (None, ""),
        ("é 12 €", "é … €"),
    ],
)
def test_error_fingerprint_keeps_what_errors_have_in_common(conn: Connection, error: str | None, shown: str) -> None:
    assert blanked(conn, error) == shown
    assert blanked(conn, shown) == shown, "a group is a filter: what is blanked stays as it is"


@pytest.mark.usefixtures("nonstandard_strings")
def test_error_fingerprint_does_not_depend_on_the_session(connect: Callable[..., Connection]) -> None:
    """With standard_conforming_strings off a backslash in a pattern would be dropped."""
    session = connect(options="-c standard_conforming_strings=off -c escape_string_warning=off")
    assert blanked(session, "no order 4711\nx") == "no order …"


def test_error_fingerprint_of_a_long_text_is_quick(conn: Connection) -> None:
    """Nothing in the pattern goes back and forth: 8 kB of one word, of digits and of @."""
    conn.execute("set statement_timeout = '60s'")
    for char in "a1@":
        assert len(blanked(conn, char * 8192)) <= 300
