"""Logs in to an SMTP server, with a password or an OAuth token."""

import smtplib
from base64 import b64encode
from contextlib import suppress
from typing import Final

from jobrunner.kinds.email.mail import LoginRefused, MailUnavailable, SessionRefused
from jobrunner.kinds.email.replies import is_session_limit
from jobrunner.kinds.email.settings import PASSWORD, TLS, TOKEN_FILE, USER, SmtpSettings

PASSWORD_MECHANISMS: Final = ("CRAM-MD5", "PLAIN", "LOGIN")  # in smtplib's order
CHALLENGE: Final = 334
UNKNOWN_MECHANISM: Final = 504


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
        if is_session_limit(error.smtp_code, str(error)):
            raise SessionRefused(str(error)) from error
        raise LoginRefused(
            f"{type(error).__name__}: {error}: {_advice(settings, error.smtp_code, str(error))}"
        ) from error


def _advice(settings: SmtpSettings, code: int, reply: str) -> str:
    """Name the settings that may have caused a refusal."""
    if code // 100 == 4:
        return "the refusal is temporary: if the server limits logins, set max_rate for email_send"
    if settings.token is None and "basic authentication" in reply.lower():  # the words of Microsoft 365
        return f"the provider does not accept passwords for this account: set {TOKEN_FILE} instead of {PASSWORD}"
    encrypt = f", and whether the server needs {TLS}=starttls" if settings.tls == "none" else ""
    return f"check {USER} and {PASSWORD if settings.token is None else TOKEN_FILE}{encrypt}"


def _send_token(smtp: smtplib.SMTP, user: str, token: str) -> None:
    code, text = smtp.docmd("AUTH", "XOAUTH2 " + _base64(f"user={user}\x01auth=Bearer {token}\x01\x01"))
    if code == CHALLENGE:  # it describes a refused token. The final reply follows an empty line, or the server hangs up
        with suppress(smtplib.SMTPServerDisconnected):
            code, text = smtp.docmd("")
    _require_success(code, text)


def _send_password(smtp: smtplib.SMTP, mechanisms: list[str], user: str, password: str) -> None:
    """smtplib can only send ASCII, but RFC 4616 allows UTF-8."""
    if (user + password).isascii() and set(PASSWORD_MECHANISMS).intersection(mechanisms):
        _try_each(smtp, [each for each in PASSWORD_MECHANISMS if each in mechanisms], user, password)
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


def _try_each(smtp: smtplib.SMTP, mechanisms: list[str], user: str, password: str) -> None:
    """Try the mechanisms in turn, because servers offer some that they cannot use. Raise the first refusal.

    smtplib would do the same, but raise the last error, which is a lost connection if the server hangs up.
    """
    errors: list[OSError] = []
    for mechanism in mechanisms:
        smtp.esmtp_features["auth"] = mechanism
        try:
            smtp.login(user, password)
        except OSError as error:  # that includes the errors of smtplib
            if isinstance(error, smtplib.SMTPAuthenticationError) and error.smtp_code // 100 == 2:
                return
            errors.append(error)
        else:
            return
    refusals = [each for each in errors if isinstance(each, smtplib.SMTPAuthenticationError)]
    raise min(refusals, key=lambda each: each.smtp_code == UNKNOWN_MECHANISM, default=errors[0])


def _authenticate(smtp: smtplib.SMTP, command: str, *responses: str) -> None:
    """Send AUTH, and answer the server's challenges in turn."""
    code, text = smtp.docmd("AUTH", command)
    for response in responses:
        if code == CHALLENGE:
            code, text = smtp.docmd(_base64(response))
    _require_success(code, text)


def _require_success(code: int, text: bytes) -> None:
    if code // 100 != 2:
        raise smtplib.SMTPAuthenticationError(code, text)


def _base64(text: str) -> str:
    # os.environ keeps bytes that are not UTF-8 as surrogates.
    return b64encode(text.encode("utf-8", "surrogateescape")).decode()
