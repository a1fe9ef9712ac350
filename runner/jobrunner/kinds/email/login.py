"""Logs in to an SMTP server, with a password or an OAuth token."""

from __future__ import annotations

import smtplib
from base64 import b64encode

from jobrunner.kinds.email.mail import LoginRefused, MailUnavailable
from jobrunner.kinds.email.settings import PASSWORD, TLS, TOKEN_FILE, USER, SmtpSettings


def log_in(smtp: smtplib.SMTP, settings: SmtpSettings) -> None:
    """Authenticate if there is a user. Raises MailUnavailable that names the variables to check."""
    if settings.user is None:
        return
    mechanisms = smtp.esmtp_features.get("auth", "").upper().split()
    try:
        if settings.token is not None:
            _send_token(smtp, settings.user, settings.token)
        elif not mechanisms:
            encrypt = f", or set {TLS}=starttls" if settings.tls == "none" else ""
            raise MailUnavailable(f"the mail server offers no login: unset {USER}{encrypt}")
        else:
            _send_password(smtp, mechanisms, settings.user, settings.password or "")
    except smtplib.SMTPAuthenticationError as error:
        if not 200 <= error.smtp_code <= 299:
            secret = PASSWORD if settings.token is None else TOKEN_FILE
            encrypt = f", and whether the server needs {TLS}=starttls" if settings.tls == "none" else ""
            raise LoginRefused(f"{type(error).__name__}: {error}: check {USER} and {secret}{encrypt}") from error


def _send_token(smtp: smtplib.SMTP, user: str, token: str) -> None:
    # A challenge describes a refused token. The server sends its final reply after an empty line.
    _authenticate(smtp, "XOAUTH2 " + _base64(f"user={user}\x01auth=Bearer {token}\x01\x01"), "")


def _send_password(smtp: smtplib.SMTP, mechanisms: list[str], user: str, password: str) -> None:
    """smtplib can only send ASCII, but RFC 4616 allows UTF-8."""
    if (user + password).isascii() and {"CRAM-MD5", "PLAIN", "LOGIN"}.intersection(mechanisms):
        smtp.login(user, password)
    elif "PLAIN" in mechanisms:
        _authenticate(smtp, "PLAIN " + _base64(f"\0{user}\0{password}"))
    elif "LOGIN" in mechanisms:
        _authenticate(smtp, "LOGIN", user, password)
    elif "CRAM-MD5" in mechanisms:
        raise MailUnavailable(f"the mail server offers only CRAM-MD5, for which {USER} and {PASSWORD} must be ASCII")
    elif "XOAUTH2" in mechanisms:
        raise MailUnavailable(f"the mail server accepts only OAuth tokens: set {TOKEN_FILE}")
    else:
        raise MailUnavailable(f"the mail server offers only {', '.join(mechanisms)}, so {PASSWORD} cannot be used")


def _authenticate(smtp: smtplib.SMTP, command: str, *responses: str) -> None:
    """Send AUTH, and answer the server's challenges in turn."""
    code, text = smtp.docmd("AUTH", command)
    for response in responses:
        if code == 334:
            code, text = smtp.docmd(_base64(response))
    if code != 235:
        raise smtplib.SMTPAuthenticationError(code, text)


def _base64(text: str) -> str:
    # os.environ keeps bytes that are not UTF-8 as surrogates.
    return b64encode(text.encode("utf-8", "surrogateescape")).decode()
