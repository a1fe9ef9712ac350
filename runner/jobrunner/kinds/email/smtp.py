"""Sends mail by SMTP with smtplib. Every stage has a timeout, and every mail a limit."""

import re
import smtplib
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from threading import Event, Timer
from time import monotonic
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
from jobrunner.kinds.email.pipelining import Pipelining
from jobrunner.kinds.email.replies import ADDRESS, AUTHENTICATION, CLOSING, Stage, refusal
from jobrunner.kinds.email.settings import CA_FILE, FROM, HOST, PASSWORD, PORT, TLS, USER, SmtpSettings

# A timeout starts again with every byte: a server that answers byte by byte is cut off after this many timeouts.
STAGES: Final = 6
# A timeout covers a whole write, so a large mail on a slow line needs many writes.
BLOCK_BYTES: Final = 65536
MAILS_PER_SESSION: Final = 100
# By default, Exim delays the mails after the tenth. Its greeting is often changed, so we know it by its message IDs.
MAILS_PER_EXIM_SESSION: Final = 10
EXIM_ID: Final = re.compile(r"\bid=\w{6}-(\w{6}-\w{2}|\w{11}-\w{4})\b")
# Exchange cuts a session off after five or ten minutes, and a reply that is lost in this way means a duplicate.
REUSE_SECONDS: Final = 120.0
CODES: Final = re.compile(r"^\d{3}(?: \d\.\d+\.\d+)?")  # of a reply, with its enhanced status code
RATE_WORDS: Final = re.compile(
    r"\brate(\b|.?limit)|throttl|too (fast|quickly|much mail)|per (second|minute|hour)", re.IGNORECASE
)
NEEDS_LOGIN: Final = re.compile(r"authenticat|relay(ing| access)", re.IGNORECASE)
WRONG_SENDER: Final = re.compile(r"sender (address|identity|verify)|sendas|from address|not verified", re.IGNORECASE)


class SmtpSession:
    """An open SMTP session."""

    def __init__(self, smtp: smtplib.SMTP, settings: SmtpSettings, pipelining: Pipelining | None = None) -> None:
        self._smtp = smtp
        self._settings = settings
        self._pipelining = pipelining or Pipelining()
        self._has_pipelined = False
        self._opened_at = monotonic()
        self._accepted: list[bool] = []  # for each mail so far
        self._max_mails = MAILS_PER_SESSION
        self._trusted_codes: set[str] = set()  # of the refusals that the session got while it was new
        self.is_reused = False  # an earlier job has opened it

    @property
    def mails_left(self) -> int:
        """How many more mails the session serves."""
        return self._max_mails - len(self._accepted)

    def can_send(self, settings: SmtpSettings) -> bool:
        """Return whether another job may use the session. Servers slow down one that has had errors."""
        is_young = monotonic() - self._opened_at < REUSE_SECONDS
        return is_young and self.mails_left > 0 and all(self._accepted) and settings == self._settings

    def fits(self, mail: Mail) -> bool:
        """Return whether a mail is within the server's announced size. A larger one is never handed to it."""
        announced = self._smtp.esmtp_features.get("size", "")
        return not (announced.isdecimal() and 0 < int(announced) < sum(map(len, mail.pieces)))

    def send(self, mail: Mail) -> str:
        """Send one mail and return the server's reply. The outcome is unknown only if that last reply is lost.

        Servers limit a session's mails and its age, in any words and at any stage. So unless a refusal clearly blames
        the mail, a session that is no longer new raises StaleSession, and leaves the decision to a new one. If that
        gets the refusal too, it trusts the same codes from then on, or each bad address in a list would cost a login.
        """
        is_new = not (self.is_reused or any(self._accepted))
        try:
            reply = self._transfer(mail)
        except MailRefused as error:
            self._accepted.append(False)
            codes = CODES.findall(str(error))
            if is_new:
                self._trusted_codes.update(codes)
            elif not error.permanent and self._trusted_codes.isdisjoint(codes):
                self.quit()  # unlike hanging up, this waits until the server has room for the new session
                raise StaleSession(str(error)) from error
            raise
        except MailUnavailable as error:
            self._accepted.append(False)
            if not is_new:
                raise StaleSession(str(error)) from error
            raise
        self._accepted.append(True)
        if EXIM_ID.search(reply):
            self._max_mails = MAILS_PER_EXIM_SESSION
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
                self._send_envelope(mail)
            with _limit(self._smtp, max(limit_seconds, self._settings.data_timeout_seconds)):
                for block in _blocks(mail):
                    self._smtp.send(block)
            return self._expect(mail, "message", self._verdict())

    def _send_envelope(self, mail: Mail) -> None:
        """Send the commands that precede the message, and raise for the first refusal.

        They are pipelined only after an accepted mail. So a new session can repeat whatever has failed in a pipeline,
        and a run of bad addresses does not add a refused DATA for each to the errors that the server counts.
        """
        commands: dict[Stage, str] = {
            "MAIL": f"MAIL FROM:<{self._settings.sender.addr_spec}>",
            "RCPT": f"RCPT TO:<{mail.recipient}>",
            "DATA": "DATA",
        }
        if not (self._accepted and self._accepted[-1] and self._pipelining.is_available(self._smtp)):
            for stage, command in commands.items():
                self._expect(mail, stage, self._smtp.docmd(command))
            return
        replies = self._pipelining.exchange(self._smtp, commands.values(), has_worked=self._has_pipelined)
        self._has_pipelined = True
        *address_codes, data_code = (code for code, _ in replies)
        if data_code // 100 == 3 and any(code // 100 != 2 for code in address_codes):
            self.close()  # the server would take any further command as part of a message
        for stage, reply in zip(commands, replies, strict=True):
            self._expect(mail, stage, reply)

    def _check_size(self, mail: Mail) -> None:
        """Refuse a mail over the server's announced limit. Some servers would hang up, which looks like an outage."""
        if not self.fits(mail):
            announced = self._smtp.esmtp_features["size"]
            size_bytes = sum(map(len, mail.pieces))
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


def open_session(settings: SmtpSettings, pipelining: Pipelining | None = None) -> SmtpSession:
    """Connect, start TLS, log in. Raises NoSession, also for a refused login: an operator can correct it."""
    try:
        with _reached():
            return SmtpSession(_connect(settings), settings, pipelining)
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
    if (code // 100 == 4 and stage == "MAIL") or RATE_WORDS.search(ADDRESS.sub("", text)):
        return "if the server limits its rate, set max_rate: jobrunner limit email_send --max-rate N/m --burst 1"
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
