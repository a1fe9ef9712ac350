"""MAIL, RCPT and DATA share a round trip if the server allows it. That changes no outcome."""

import os
import smtplib
import socket
from dataclasses import dataclass, field

import pytest
from aiosmtpd.smtp import SMTP

from factories.mail_jobs import claimed_email, log
from handlers.context import run
from jobrunner.errors import PermanentError
from jobrunner.kinds.email import pipelining
from jobrunner.kinds.email.handler import email_send
from jobrunner.kinds.email.mail import MailUnavailable, MailUnknown

TO = [f"{n}@example.org" for n in range(8)]


@dataclass
class Wire:
    """Sees the groups of commands that the server gets, and can mishandle them."""

    is_offered: bool = True
    fault: str | None = None
    groups: list[bytes] = field(default_factory=list)


@pytest.fixture(autouse=True)
def wire(monkeypatch):
    """aiosmtpd can read pipelined commands, but does not offer to."""
    wire = Wire()
    push = SMTP.push
    receive = SMTP.data_received

    def offer(server, status):
        return push(server, "250 PIPELINING" if status == "250 HELP" and wire.is_offered else status)

    def watch(server, data):
        if not (data.startswith(b"MAIL") and b"RCPT" in data):
            return receive(server, data)
        wire.groups.append(data)
        match wire.fault:
            case None:
                receive(server, data)
            case "drops input":
                receive(server, data.splitlines(keepends=True)[0])
            case "complains":
                server.transport.write(b"250 ok\r\n250 ok\r\n503 5.5.0 improper pipelining\r\n")
            case "blames the address":
                server.transport.write(b"250 ok\r\n501 5.1.3 bad address\r\n")
                server.transport.close()
            case "hangs up":
                server.transport.close()

    monkeypatch.setattr(SMTP, "push", offer)
    monkeypatch.setattr(SMTP, "data_received", watch)
    return wire


@pytest.mark.parametrize("is_offered", [True, False])
def test_commands_are_pipelined_after_the_first_mail_without_the_message(conn, tenant, box, wire, is_offered):
    wire.is_offered = is_offered
    run(email_send, conn, claimed_email(conn, tenant, *TO[:2]))
    assert box.addressees == TO[:2]
    assert wire.groups == [b"MAIL FROM:<mdm@example.org>\r\nRCPT TO:<1@example.org>\r\nDATA\r\n"] * is_offered


@pytest.mark.parametrize("at", ["on_rcpt", "on_data"])
@pytest.mark.parametrize(
    ("codes", "error", "logins"), [("550 5.1.1", PermanentError, 1), ("450 4.2.0", MailUnavailable, 2)]
)
def test_each_refusal_meets_its_own_recipient(conn, tenant, box, wire, at, codes, error, logins):
    refusals = {TO[n]: f"{codes} not {n}" for n in (1, 4, 5)}
    setattr(box, at, refusals.get)
    claimed = claimed_email(conn, tenant, *TO)
    with pytest.raises(error):
        run(email_send, conn, claimed)
    assert {to: row["error"] for to, row in log(conn, claimed["id"]).items() if row["error"]} == refusals
    assert box.addressees == [to for to in TO if to not in refusals]
    assert [mail["To"] for mail in box.mails] == box.addressees
    assert len(set(box.sessions)) == logins
    assert len(wire.groups) == 4


def test_server_that_accepts_data_after_a_refusal_gets_no_message(conn, tenant, box, wire, monkeypatch):
    async def refuse_but_remember(server, session, envelope, address, options):
        envelope.rcpt_tos.append(address)
        return "550 5.1.1 unknown" if address == TO[1] else "250 OK"

    monkeypatch.setattr(box, "handle_RCPT", refuse_but_remember)
    with pytest.raises(PermanentError, match=rf"^{TO[1]}: 550 5\.1\.1 unknown$"):
        run(email_send, conn, claimed_email(conn, tenant, *TO[:4]))
    assert box.addressees == [TO[0], TO[2], TO[3]]
    assert len(wire.groups) == 2


@pytest.mark.parametrize(
    "fault", [pytest.param("drops input", marks=pytest.mark.slow), "complains", "blames the address", "hangs up"]
)
def test_server_that_cannot_pipeline_is_tried_once_until_the_pause_ends(conn, tenant, box, wire, monkeypatch, fault):
    monkeypatch.setenv("JOBRUNNER_SMTP_TIMEOUT_SECONDS", "3" if fault == "drops input" else "30")
    wire.fault = fault
    for to in (TO[:3], TO[3:6]):
        assert run(email_send, conn, claimed_email(conn, tenant, *to)).finished
    assert len(wire.groups) == 1
    wire.fault = None
    monkeypatch.setattr(pipelining, "PAUSE_SECONDS", 0)
    run(email_send, conn, claimed_email(conn, tenant, *TO[6:]))
    assert len(wire.groups) > 1
    assert box.addressees == TO


def test_server_that_hangs_up_at_its_limit_is_still_pipelined(conn, tenant, box, wire):
    box.on_mail = lambda address: box.sessions[-1].transport.close() if is_at_limit() else None

    def is_at_limit():
        return len(box.raw) == 4 and box.sessions[-1].transport

    assert run(email_send, conn, claimed_email(conn, tenant, *TO)).finished
    assert box.addressees == TO
    assert len(wire.groups) == 7


def test_lost_reply_to_a_message_is_not_repeated_in_a_new_session(conn, tenant, box):
    box.on_data = lambda address: box.sessions[-1].transport.abort() if address == TO[1] else None
    with pytest.raises(MailUnknown):
        run(email_send, conn, claimed_email(conn, tenant, *TO))
    assert box.addressees == TO[:2]


@pytest.mark.skipif(not hasattr(socket, "TCP_QUICKACK"), reason="only Linux has this option")
def test_pipelined_replies_are_acknowledged_without_delay(box):
    with smtplib.SMTP("127.0.0.1", int(os.environ["JOBRUNNER_SMTP_PORT"]), "example.org") as smtp:
        smtp.ehlo()
        pipelining.Pipelining().exchange(smtp, ["MAIL FROM:<mdm@example.org>", f"RCPT TO:<{TO[0]}>"], has_worked=False)
        assert smtp.sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK)
