"""A process learns how many sessions its mail server allows."""

from contextlib import ExitStack
from email.headerregistry import Address

import pytest
from aiosmtpd.smtp import SMTP

from devkit.demo.postbox import postbox
from jobrunner.errors import Snooze
from jobrunner.kinds.email.mail import LoginRefused, ProviderBusy, SessionRefused
from jobrunner.kinds.email.replies import refusal
from jobrunner.kinds.email.sessions import (
    CLOSING_SECONDS,
    DOUBLING_SECONDS,
    MAX_RELEASES,
    WARNING_INTERVAL_SECONDS,
    SessionPool,
)
from jobrunner.kinds.email.settings import SmtpSettings
from jobrunner.kinds.email.smtp import open_session


def refuse(limit, expected, warn=None):
    with pytest.raises(expected, match=r"421 busy.*max_running"), limit.slot(warn=warn):
        raise SessionRefused("421 busy")


@pytest.mark.slow
def test_no_job_connects_beyond_the_limit_until_it_rises_again():
    now = [0.0]
    limit = SessionPool(lambda: now[0])
    with limit.slot(), limit.slot():
        refuse(limit, Snooze)
        with pytest.raises(Snooze), limit.slot():
            pytest.fail("a third session was opened")
        now[0] += DOUBLING_SECONDS
        with limit.slot(), limit.slot():
            pass


def test_last_of_several_refusals_is_an_outage_and_leaves_no_limit():
    limit = SessionPool(lambda: 0.0)
    with ExitStack() as first:
        first.enter_context(pytest.raises(SessionRefused))
        first.enter_context(limit.slot())
        refuse(limit, Snooze)
        raise SessionRefused("421 busy")
    with limit.slot(), limit.slot():
        pass


def test_refusal_just_after_a_session_has_ended_is_no_outage():
    now = [0.0]
    limit = SessionPool(lambda: now[0])
    with limit.slot():
        pass
    refuse(limit, Snooze)
    now[0] += 2 * CLOSING_SECONDS
    refuse(limit, SessionRefused)


@pytest.mark.parametrize(
    ("error", "releases", "expected"),
    [
        (ProviderBusy, MAX_RELEASES - 1, Snooze),
        (ProviderBusy, MAX_RELEASES, ProviderBusy),
        (SessionRefused, MAX_RELEASES, Snooze),
    ],
)
def test_free_delays_end_if_the_mail_may_be_their_cause(error, releases, expected):
    limit = SessionPool()
    with limit.slot(), pytest.raises(expected), limit.slot(releases):
        raise error("432 too many connections")


def test_refusals_are_logged_once_a_minute():
    warnings = []
    now = [0.0]
    limit = SessionPool(lambda: now[0])
    with limit.slot():
        for now[0] in (0, DOUBLING_SECONDS, WARNING_INTERVAL_SECONDS):
            refuse(limit, Snooze, warnings.append)
    assert len(warnings) == 2


def test_refused_login_is_no_session_limit():
    limit = SessionPool()
    with limit.slot(), pytest.raises(LoginRefused), limit.slot():
        raise LoginRefused("535 no")


@pytest.mark.parametrize(
    ("command", "reply", "error"),
    [
        ("EHLO", "421 busy", SessionRefused),
        ("AUTH", "421 Too many connections", SessionRefused),
        ("AUTH", "454 Too many login attempts", LoginRefused),
    ],
)
def test_session_can_be_refused_after_the_greeting(monkeypatch, command, reply, error):
    async def answer(server, argument):
        await server.push(reply)

    monkeypatch.setattr(SMTP, f"smtp_{command}", answer)
    with postbox(auth_require_tls=False) as (_, port):
        settings = SmtpSettings("127.0.0.1", port, Address(addr_spec="a@example.org"), "none", "user", "password")
        with pytest.raises(error):
            open_session(settings)


def test_recipients_server_cannot_report_a_session_limit():
    reply = "4.3.2 Concurrent connections limit exceeded"
    assert isinstance(refusal("MAIL", 432, reply), SessionRefused)
    assert isinstance(refusal("message", 432, reply), ProviderBusy)
    assert not isinstance(refusal("RCPT", 432, reply), ProviderBusy)
