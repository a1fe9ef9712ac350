"""The interface between email_send and a mail provider: one session, one recipient at a time."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mail:
    """One message to one recipient. Only the header To has the address."""

    sender: str  # the address in the header From
    recipient: str
    subject: str
    pieces: tuple[bytes, ...]  # the encoded message. Each piece has whole lines, which end with CRLF
    filenames: tuple[str, ...] = ()  # of its attachments


class MailRefused(Exception):
    """The provider refused this mail, and did not send it. Another try may help unless the refusal is `permanent`."""

    def __init__(self, message: str, *, permanent: bool) -> None:
        super().__init__(message)
        self.permanent = permanent


class ProviderRefused(MailRefused):
    """The mail was refused because of the sender or the provider: a missing login, a quota, a policy."""

    def __init__(self, message: str) -> None:
        super().__init__(message, permanent=False)


class MailUnavailable(Exception):
    """The provider is unreachable, hung up, or accepts no mail from us. The mail was not sent. End the session."""


class NoSession(MailUnavailable):
    """Connecting, TLS or the login has failed. No mail was named, so every other mail would fail too."""


class ProviderBusy(MailUnavailable):
    """The provider seems to limit its sessions. If it has seen the mail, that may hold for its sender only."""

    def __init__(self, reply: str) -> None:
        super().__init__(
            f"{reply}: if the server limits its sessions, set max_running for all runners together: "
            "jobrunner limit email_send --max-running N"
        )


class SessionRefused(ProviderBusy, NoSession):
    """The provider has refused the session for now. It may be down, or limit the sessions that are open at once."""


class LoginRefused(NoSession):
    """The provider has refused the credentials. Trying them often may lock the account."""


class StaleSession(Exception):
    """A used session has failed where a new one may not. The mail was not sent. End the session."""


class MailUnknown(Exception):
    """The mail was handed over and the answer was lost: the mail may have been sent. End the session."""
