"""The servers that the guides of the built-in jobs ask their reader for, in place of the example addresses."""

import re
import shlex
import ssl
from contextlib import ExitStack
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

from aiosmtpd.smtp import AuthResult, LoginPassword

from devkit.demo.hooks import Hooks, hooks
from devkit.demo.postbox import Postbox, postbox
from doclogins import as_login
from docpages import Block, Session, commands
from factories.attachments import running_clamd
from servers.certificates import self_signed
from servers.clamd_settings import CONFIGURATION, DEBIAN

CONNECTION = re.compile("JOBRUNNER_DSN|PGHOST")  # the session sets these


class Services(ExitStack):
    """Runs blocks with their `export` commands. Each server starts on 127.0.0.1 when a block first names it."""

    box: Postbox

    def __init__(self, session: Session, uri: str, folder: Path) -> None:
        super().__init__()
        self._session = session
        self._uri = uri
        self._folder = folder

    def run(self, block: Block) -> None:
        block = replace(block, lines=tuple(map(self._with_real_addresses, block.lines)))
        for command in commands(block) if block.language == "console" else ():
            if command.text.startswith("export ") and not CONNECTION.search(command.text):
                self._session.export(**dict(word.split("=", 1) for word in shlex.split(command.text)[1:]))
        self._session.run(block)

    def _with_real_addresses(self, line: str) -> str:
        addresses = {
            "$ export JOBRUNNER_SMTP_HOST=mail.example.org": lambda: f"$ export {self._mail_server}",
            "$ export JOBRUNNER_CLAMD=/run/clamav/clamd.ctl": lambda: f"$ export JOBRUNNER_CLAMD={self._clamd}",
            "https://acme.example/hooks": lambda: self.consumer.url(),
            "postgresql://index_builder@db.example.org/mydb": lambda: shlex.quote(as_login(self._uri, "index_builder")),
        }
        for example, real in addresses.items():
            if example in line:
                line = line.replace(example, real())
        return line

    @cached_property
    def consumer(self) -> Hooks:
        self._session.export(JOBRUNNER_WEBHOOK_ALLOW="127.0.0.1,::1")  # as the guide says for a URL on localhost
        return self.enter_context(hooks())

    @cached_property
    def _clamd(self) -> Path:
        return self.enter_context(running_clamd(**DEBIAN | CONFIGURATION))

    @cached_property
    def _mail_server(self) -> str:
        """Start a server that requires STARTTLS and the guide's login, and return the variables that locate it."""
        certificate, key = self_signed(self._folder)
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(certificate, key)
        server = postbox(tls_context=tls, require_starttls=True, authenticator=_check_login, auth_required=True)
        self.box, port = self.enter_context(server)
        return f"JOBRUNNER_SMTP_HOST=localhost JOBRUNNER_SMTP_PORT={port} JOBRUNNER_SMTP_CA_FILE={certificate}"


def _check_login(server: Any, session: Any, envelope: Any, mechanism: str, given: LoginPassword) -> AuthResult:
    return AuthResult(success=(given.login, given.password) == (b"mdm", b"secret"), handled=False)
