"""Sends mail by SMTP with smtplib. Every stage has a timeout, and every mail a limit."""

from __future__ import annotations

import re
import smtplib
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from threading import Event, Timer
from typing import Final

from jobrunner.errors import UsageError
from jobrunner.kinds.email.login import log_in
from jobrunner.kinds.email.mail import (
    Mail,
    MailRefused,
    MailUnavailable,
    MailUnknown,
    NoSession,
    SessionRefused,
    StaleSession,
)
from jobrunner.kinds.email.replies import AUTHENTICATION, CLOSING, Stage, refusal
from jobrunner.kinds.email.settings import CA_FILE, FROM, HOST, PASSWORD, PORT, TLS, USER, SmtpSettings

# A timeout starts again with every byte: a server that answers byte by byte is cut off after this many timeouts.
STAGES: Final = 6
# A timeout covers a whole write, so a large mail on a slow line needs many writes.
BLOCK_BYTES: Final = 65536
# A session serves further jobs only up to this many mails. By default, Exim delays those after the tenth.
MAILS_PER_SESSION: Final = 10
NEEDS_LOGIN: Final = re.compile(r"authenticat|relay(ing| access)", re.IGNORECASE)
WRONG_SENDER: Final = re.compile(r"sender (address|identity|verify)|sendas|from address|not verified", re.IGNORECASE)


class SmtpSession:
    """An open SMTP session (mail.MailSession)."""

    def __init__(self, smtp: smtplib.SMTP, settings: SmtpSettings) -> None:
        self._smtp = smtp
        self._settings = settings
        self._mails_left = MAILS_PER_SESSION
        self.is_reused = False  # an earlier job has opened it

    def can_send(self, mails: int, settings: SmtpSettings) -> bool:
        """Return whether another job may use the session for so many mails."""
        return mails <= self._mails_left and settings == self._settings

    def send(self, mail: Mail) -> str:
        """Send one mail and return the server's reply. The outcome is unknown only if that last reply is lost.

        Servers limit a session's mails and its age, in any words and at any stage. So unless a refusal clearly blames
        the mail, a reused session raises StaleSession, and leaves the decision to a new one.
        """
        try:
            reply = self._transfer(mail)
        except (MailRefused, MailUnavailable) as error:
            self._mails_left = 0  # servers slow down or end a session that has had errors
            if self.is_reused and not (isinstance(error, MailRefused) and error.permanent):
                raise StaleSession(str(error)) from error
            raise
        self._mails_left -= 1
        return reply

    def quit(self) -> None:
        """End a session in which every mail has its answer."""
        with closing(self), suppress(OSError, smtplib.SMTPException):
            self._smtp.quit()

    def close(self) -> None:
        """Hang up without waiting for the server."""
        self._smtp.close()

    def _transfer(self, mail: Mail) -> str:
        self._check_size(mail)
        limit_seconds = STAGES * self._settings.timeout_seconds
        with _reached():
            with _limit(self._smtp, limit_seconds):
                self._expect(mail, "MAIL", self._smtp.mail(self._settings.sender.addr_spec))
                self._expect(mail, "RCPT", self._smtp.rcpt(mail.recipient))
                self._expect(mail, "DATA", self._smtp.docmd("DATA"))
            with _limit(self._smtp, max(limit_seconds, self._settings.data_timeout_seconds)):
                for block in _blocks(mail):
                    self._smtp.send(block)
            return self._expect(mail, "message", self._verdict())

    def _check_size(self, mail: Mail) -> None:
        """Refuse a mail over the server's announced limit. Some servers would hang up, which looks like an outage."""
        announced = self._smtp.esmtp_features.get("size", "")
        size_bytes = sum(map(len, mail.pieces))
        if announced.isdecimal() and 0 < int(announced) < size_bytes:
            raise MailRefused(
                f"the message has {size_bytes} bytes, and the server accepts {announced}: send large files as links",
                permanent=True,
            )

    def _set_timeout(self, seconds: float) -> None:
        if self._smtp.sock is not None:
            self._smtp.sock.settimeout(seconds)

    def _verdict(self) -> tuple[int, bytes]:
        """Return the server's answer to the message; raises MailUnknown unless it is a complete one."""
        self._set_timeout(self._settings.data_timeout_seconds)
        try:
            with _limit(self._smtp, self._settings.data_timeout_seconds):
                code, text = self._smtp.getreply()
        except (OSError, smtplib.SMTPException) as error:
            raise MailUnknown(f"no reply after the message was sent: {_text(error)}") from error
        self._set_timeout(self._settings.timeout_seconds)
        if code // 100 not in (2, 4, 5):
            raise MailUnknown(f"no valid answer to the message: {code} {text.decode('utf-8', 'replace')}")
        return code, text

    def _expect(self, mail: Mail, stage: Stage, answer: tuple[int, bytes]) -> str:
        """Return the reply if it is positive. Otherwise reset the session for the next mail, and raise."""
        code = answer[0]
        text = answer[1].decode("utf-8", "replace").replace("\x00", "")
        if code // 100 == (3 if stage == "DATA" else 2):  # only the first digit counts: RFC 5321, 4.3.2
            return f"{code} {text}"
        error = refusal(stage, code, text, _advice(self._settings, mail, stage, code, text), mail.filenames)
        if isinstance(error, MailRefused):
            with suppress(OSError, smtplib.SMTPException):  # a server that hangs up now has answered all the same
                self._smtp.rset()
        raise error


def open_session(settings: SmtpSettings) -> SmtpSession:
    """Connect, start TLS, log in. Raises NoSession, also for a refused login: an operator can correct it."""
    try:
        with _reached():
            return SmtpSession(_connect(settings), settings)
    except NoSession:
        raise
    except MailUnavailable as error:
        raise NoSession(str(error)) from error


def _connect(settings: SmtpSettings) -> smtplib.SMTP:
    """Connect and log in; close the connection when that fails."""
    smtp = _NoLookup(settings) if settings.tls != "tls" else _NoLookupTls(settings)
    try:
        with _limit(smtp, STAGES * settings.timeout_seconds):
            _open(smtp, settings)
            log_in(smtp, settings)
    except BaseException:
        smtp.close()
        raise
    return smtp


def _open(smtp: smtplib.SMTP, settings: SmtpSettings) -> None:
    """Connect, encrypt and greet. Raises MailUnavailable that names the variables to check."""
    try:
        code, text = smtp.connect(settings.host, settings.port)
        if code // 100 != 2:
            raise smtplib.SMTPConnectError(code, text)
        code, text = smtp.ehlo()
        if code == CLOSING:  # smtplib would go on with HELO, and report only that the server has hung up
            raise smtplib.SMTPHeloError(code, text)
        if code // 100 != 2:
            smtp.ehlo_resp = None  # lets smtplib fall back to HELO
        if settings.tls == "starttls":
            smtp.starttls(context=settings.tls_context())
        smtp.ehlo_or_helo_if_needed()
    except (OSError, smtplib.SMTPException) as error:
        if isinstance(error, smtplib.SMTPResponseException) and error.smtp_code // 100 == 4:
            raise SessionRefused(_text(error)) from error
        raise MailUnavailable(f"{_text(error)}: {_connection_advice(settings, error)}") from error


def _connection_advice(settings: SmtpSettings, error: Exception) -> str:
    """Name the setting that most likely kept a connection from opening."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{HOST} must be a name in the server's certificate, and a private authority needs {CA_FILE}"
    if isinstance(error, smtplib.SMTPNotSupportedError):
        return f"check {PORT}, or set {TLS}=none to send without encryption"
    if isinstance(error, ssl.SSLError) and settings.tls == "tls":
        return f"if port {settings.port} starts without TLS, set {TLS}=starttls"
    if isinstance(error, smtplib.SMTPServerDisconnected) and settings.tls != "tls":
        return f"if port {settings.port} expects TLS at once, set {TLS}=tls"
    return f"check {HOST} ({settings.host}), {PORT} ({settings.port}) and {TLS} ({settings.tls})"


def _advice(settings: SmtpSettings, mail: Mail, stage: Stage, code: int, text: str) -> str | None:
    """Name the setting that may have caused a refusal."""
    if settings.tls == "none" and "starttls" in text.lower():
        return f"set {TLS}=starttls"
    if settings.user is None and code >= 500 and (code in AUTHENTICATION or NEEDS_LOGIN.search(text)):
        return f"if the server needs a login, set {USER} and {PASSWORD}"
    if code >= 500 and (stage == "MAIL" or WRONG_SENDER.search(text)):
        is_default = stage == "MAIL" or mail.sender == settings.sender.addr_spec
        return f"check that the account may send as {FROM if is_default else mail.sender}"
    return None


class _NoLookup(smtplib.SMTP):
    """An SMTP client that is not connected yet, and takes its own name from the sender instead of the resolver."""

    def __init__(self, settings: SmtpSettings) -> None:
        super().__init__(local_hostname=settings.sender.domain, timeout=settings.timeout_seconds)
        self._host = settings.host  # smtplib compares it with the certificate


class _NoLookupTls(smtplib.SMTP_SSL):
    """The same with TLS from the first byte."""

    def __init__(self, settings: SmtpSettings) -> None:
        super().__init__(
            local_hostname=settings.sender.domain, timeout=settings.timeout_seconds, context=settings.tls_context()
        )
        self._host = settings.host


@contextmanager
def _reached() -> Iterator[None]:
    """Turn errors of smtplib and the network into MailUnavailable."""
    try:
        yield
    except (OSError, smtplib.SMTPException) as error:
        raise MailUnavailable(_text(error)) from error
    except UsageError as error:
        raise MailUnavailable(str(error)) from error


@contextmanager
def _limit(smtp: smtplib.SMTP, seconds: float) -> Iterator[None]:
    """Cut the connection when the block takes longer. A timeout alone starts again with every byte."""
    late = Event()
    timer = Timer(seconds, _cut, (smtp, late))
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
    if late.is_set():  # smtplib accepts half an answer
        raise TimeoutError(f"took longer than {seconds:g} s")


def _cut(smtp: smtplib.SMTP, late: Event) -> None:
    """Shut the socket down, which wakes the thread that waits for it."""
    late.set()
    sock = smtp.sock
    if sock is not None:
        with suppress(OSError):
            socket.socket.shutdown(sock, socket.SHUT_RDWR)  # not the method of SSLSocket: another thread is using TLS


def _blocks(mail: Mail) -> Iterator[bytes]:
    """Yield what follows DATA: leading dots are doubled, and a single dot ends it. A small mail is one block."""
    pending = bytearray()
    for piece in mail.pieces:
        if piece.startswith(b"."):
            pending += b"."
        pending += piece.replace(b"\n.", b"\n..")
        while len(pending) > BLOCK_BYTES:
            yield bytes(pending[:BLOCK_BYTES])
            del pending[:BLOCK_BYTES]
    yield bytes(pending) + b".\r\n"


def _text(error: Exception) -> str:
    """Describe an error of smtplib or the network in one line."""
    return f"{type(error).__name__}: {error}"
