"""Sends mail by SMTP with smtplib. Every stage has a timeout, and every mail a limit."""

from __future__ import annotations

import re
import smtplib
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from email.errors import MessageError
from email.headerregistry import Address
from pathlib import Path
from threading import Event, Timer
from typing import Final

from jobrunner.errors import UsageError
from jobrunner.kinds.email.mail import Mail, MailRefused, MailUnavailable, MailUnknown
from jobrunner.kinds.email.replies import Stage, refusal
from jobrunner.kinds.environ import number, required

HOST: Final = ("JOBRUNNER_SMTP_HOST", "the mail server's host name")
PORTS: Final = {"starttls": 587, "tls": 465, "none": 25}
# A timeout starts again with every byte: a server that answers byte by byte is cut off after this many timeouts.
STAGES: Final = 6
# RFC 5321, 4.5.3.2.6. The server already has the message, so giving up earlier sends duplicates.
DATA_TIMEOUT_SECONDS: Final = 600.0
TOKEN_FILE: Final = "JOBRUNNER_SMTP_TOKEN_FILE"


@dataclass(frozen=True, slots=True)
class SmtpSettings:
    """The variables JOBRUNNER_SMTP_*."""

    host: str
    port: int
    sender: Address
    tls: str = "starttls"
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    ca_file: str | None = None
    timeout_seconds: float = 10.0
    data_timeout_seconds: float = DATA_TIMEOUT_SECONDS
    token: str | None = field(default=None, repr=False)

    @classmethod
    def from_environ(cls, environ: Mapping[str, str]) -> SmtpSettings:
        """Read the settings; raises UsageError that names the missing or wrong variable."""
        tls = environ.get("JOBRUNNER_SMTP_TLS", "starttls")
        if tls not in PORTS:
            raise UsageError("JOBRUNNER_SMTP_TLS must be starttls, tls or none")
        timeout_seconds = min(number(environ, "JOBRUNNER_SMTP_TIMEOUT_SECONDS", 10.0), 3600.0)
        data_seconds = number(
            environ, "JOBRUNNER_SMTP_DATA_TIMEOUT_SECONDS", max(DATA_TIMEOUT_SECONDS, timeout_seconds)
        )
        return cls(
            host=required(environ, *HOST),
            port=_port(environ, PORTS[tls]),
            sender=_address(required(environ, "JOBRUNNER_SMTP_FROM", "an address")),
            tls=tls,
            user=environ.get("JOBRUNNER_SMTP_USER"),
            password=environ.get("JOBRUNNER_SMTP_PASSWORD"),
            ca_file=environ.get("JOBRUNNER_SMTP_CA_FILE"),
            timeout_seconds=timeout_seconds,
            data_timeout_seconds=min(data_seconds, 3600.0),
            token=_token(environ),
        )


class SmtpSession:
    """An open SMTP session (mail.MailSession)."""

    def __init__(self, smtp: smtplib.SMTP, settings: SmtpSettings) -> None:
        self._smtp = smtp
        self._settings = settings

    def send(self, mail: Mail) -> str:
        """Send one mail and return the server's reply. The outcome is unknown only if that last reply is lost."""
        content = _content(mail)
        with _reached(), _limit(self._smtp, STAGES * self._settings.timeout_seconds):
            self._expect("MAIL", self._smtp.mail(self._settings.sender.addr_spec), 250)
            self._expect("RCPT", self._smtp.rcpt(mail.recipient), 250, 251)
            self._expect("DATA", self._smtp.docmd("DATA"), 354)
            self._smtp.send(content)
        with _reached():
            return self._expect("message", self._verdict(), 250)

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
        if code != 250 and not 400 <= code <= 599:
            raise MailUnknown(f"no valid answer to the message: {code} {text.decode('utf-8', 'replace')}")
        return code, text

    def _expect(self, stage: Stage, answer: tuple[int, bytes], *codes: int) -> str:
        """Return the reply if it has one of the codes. Otherwise reset the session for the next mail, and raise."""
        code = answer[0]
        text = answer[1].decode("utf-8", "replace").replace("\x00", "")
        if code in codes:
            return f"{code} {text}"
        error = refusal(stage, code, text)
        if isinstance(error, MailRefused):
            with suppress(OSError, smtplib.SMTPException):  # a server that hangs up now has answered all the same
                self._smtp.rset()
        raise error


@contextmanager
def smtp_session(settings: SmtpSettings) -> Iterator[SmtpSession]:
    """Connect, start TLS, log in. Raises MailUnavailable, also for a refused login: an operator can correct it."""
    with _reached():
        smtp = _connect(settings)
    try:
        yield SmtpSession(smtp, settings)
        with suppress(OSError, smtplib.SMTPException):  # every mail has its answer already
            smtp.quit()
    finally:
        smtp.close()


def _connect(settings: SmtpSettings) -> smtplib.SMTP:
    """Connect and log in; close the connection when that fails."""
    smtp = _NoLookup(settings) if settings.tls != "tls" else _NoLookupTls(settings)
    try:
        with _limit(smtp, STAGES * settings.timeout_seconds):
            code, text = smtp.connect(settings.host, settings.port)
            if code != 220:
                raise smtplib.SMTPConnectError(code, text)
            if settings.tls == "starttls":
                smtp.starttls(context=_context(settings))
            smtp.ehlo_or_helo_if_needed()
            _log_in(smtp, settings)
    except BaseException:
        smtp.close()
        raise
    return smtp


def _log_in(smtp: smtplib.SMTP, settings: SmtpSettings) -> None:
    """Authenticate with the OAuth token if there is one, otherwise with the password."""
    if settings.token is not None:
        response = f"user={settings.user}\x01auth=Bearer {settings.token}\x01\x01"
        # A challenge describes a refused token. The server sends its final reply after an empty line.
        smtp.auth("XOAUTH2", lambda challenge=None: response if challenge is None else "")
    elif settings.user is not None:
        if smtp.esmtp_features.get("auth", "").split() == ["XOAUTH2"]:
            raise MailUnavailable(f"the mail server accepts only OAuth tokens: set {TOKEN_FILE}")
        smtp.login(settings.user, settings.password or "")


def _token(environ: Mapping[str, str]) -> str | None:
    """Read the OAuth access token. Each job reads the settings again, so another program can renew the file."""
    path = environ.get(TOKEN_FILE)
    if not path:
        return None
    required(environ, "JOBRUNNER_SMTP_USER", f"the mailbox that {TOKEN_FILE} is for")
    try:
        token = Path(path).read_text(encoding="utf-8-sig", errors="replace").strip()
    except OSError as error:
        raise UsageError(f"{TOKEN_FILE} cannot be read: {error}") from None
    if not re.fullmatch(r"[!#-~]+", token):
        raise UsageError(f"{TOKEN_FILE} must contain the access token and nothing else")
    return token


class _NoLookup(smtplib.SMTP):
    """An SMTP client that is not connected yet, and takes its own name from the sender instead of the resolver."""

    def __init__(self, settings: SmtpSettings) -> None:
        super().__init__(local_hostname=settings.sender.domain, timeout=settings.timeout_seconds)
        self._host = settings.host  # smtplib compares it with the certificate


class _NoLookupTls(smtplib.SMTP_SSL):
    """The same with TLS from the first byte."""

    def __init__(self, settings: SmtpSettings) -> None:
        super().__init__(
            local_hostname=settings.sender.domain, timeout=settings.timeout_seconds, context=_context(settings)
        )
        self._host = settings.host


def _context(settings: SmtpSettings) -> ssl.SSLContext:
    """Check certificates, against JOBRUNNER_SMTP_CA_FILE if it is set."""
    return ssl.create_default_context(cafile=settings.ca_file)


@contextmanager
def _reached() -> Iterator[None]:
    """Turn errors of smtplib and the network into MailUnavailable."""
    try:
        yield
    except (OSError, smtplib.SMTPException) as error:
        raise MailUnavailable(_text(error)) from error
    except UnicodeError:  # its text would quote a part of the password
        raise MailUnavailable("the SMTP host must be a valid name, and the user and password must be ASCII") from None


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


def _content(mail: Mail) -> bytes:
    """Return what follows DATA. A mail that cannot be written is refused before the server has heard of it."""
    try:
        return _dotted(mail.message.as_bytes())
    except (MessageError, ValueError) as error:
        raise MailRefused(f"the email cannot be written: {error}", permanent=True) from error


def _dotted(data: bytes) -> bytes:
    """Prepare a message for DATA: lines end with CRLF, leading dots are doubled, a single dot ends it."""
    lines = re.sub(rb"\r\n|\r|\n", b"\r\n", data)
    body = re.sub(rb"(?m)^\.", b"..", lines)
    return body + (b"" if body.endswith(b"\r\n") else b"\r\n") + b".\r\n"


def _text(error: Exception) -> str:
    """Describe an error of smtplib or the network in one line."""
    return f"{type(error).__name__}: {error}"


def _port(environ: Mapping[str, str], default: int) -> int:
    """Return the port, checked."""
    port = number(environ, "JOBRUNNER_SMTP_PORT", default)
    if not 1 <= port <= 65535:
        raise UsageError("JOBRUNNER_SMTP_PORT must be between 1 and 65535")
    return int(port)


def _address(text: str) -> Address:
    """Parse `Name <user@host>` or `user@host`."""
    name, _, rest = text.rpartition("<")
    try:
        address = Address(name.strip().strip('"'), addr_spec=rest.removesuffix(">").strip())
        if address.username and address.domain and address.addr_spec.isascii():
            return address
    except (MessageError, ValueError, IndexError):
        pass
    raise UsageError("JOBRUNNER_SMTP_FROM must be an address: user@example.org or Name <user@example.org>")
