"""A child process, as its supervisor sees it."""

import os
import socket
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from math import inf
from multiprocessing.connection import Connection
from time import monotonic

from jobrunner.errors import JobrunnerError
from jobrunner.process.platforms import SIGKILL, signal_group
from jobrunner.supervisor.config import Database
from jobrunner.supervisor.crashing_kinds import Deferral
from jobrunner.supervisor.messages import MayFinish, Message, Report, Started, Stopped
from jobrunner.supervisor.scoreboard import SIZE_BYTES, Scoreboard
from jobrunner.util.anonymous_file import anonymous_file


class Child:
    """Starts the process. After `begin`, a thread reads its messages, and `handle` returns any reply."""

    def __init__(
        self,
        command: Sequence[str],
        database: Database,
        handle: Callable[[Message], object],
        deferral: Deferral,
        index: int,
    ) -> None:
        self.started: Started | None = None
        self.report = Report(alive=True, ready=True, workers=Counter(), outcomes=Counter(), measurements=[])
        self.error: JobrunnerError | None = None
        self.drained = False
        self.stopped = False
        self.started_at = inf
        self.heard_at = monotonic()
        self._starts_when_idle: int | None = None
        self._asked_at = self.heard_at  # its last MayFinish
        self._idle_since = -inf
        self._database = database
        self._handle = handle
        self._deferral = deferral
        self._index = index
        self._spawn(command)
        self._reader = threading.Thread(target=self._read, name=f"child-{self.pid}", daemon=True)

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        """None while it runs; negative if a signal ended it."""
        return self._process.poll()

    @property
    def has_retired(self) -> bool:
        """Whether it has stopped in order, and left no job behind."""
        return self.stopped and not self.error

    def is_idle_since(self, moment: float) -> bool:
        """Return whether it has looked for jobs after this moment, has found none, and has started none since."""
        return self._idle_since > moment and self._starts_when_idle == self.scoreboard.starts

    def begin(self) -> None:
        """Send its assignment. The child reads nothing from its scoreboard before that."""
        self._reader.start()

    def forward(self, stop_requests: int) -> None:
        """Pass on the signals that the supervisor has received."""
        if stop_requests > self.scoreboard.stop_requests:
            self.scoreboard.stop_requests = stop_requests
            self._process.terminate()

    def close(self) -> None:
        """Kill the process and whatever its handlers have left running, then read its last messages."""
        with suppress(ProcessLookupError, PermissionError):
            signal_group(self.pid, SIGKILL)
        self._process.wait()
        with suppress(OSError):  # a process that a handler has detached may still hold the other end
            self._socket.shutdown(socket.SHUT_RD)
        self._reader.join()
        self._resources.close()

    def _spawn(self, command: Sequence[str]) -> None:
        with ExitStack() as ours, ExitStack() as theirs:
            self._socket, peer = socket.socketpair()
            ours.enter_context(self._socket)
            theirs.enter_context(peer)
            self._channel = ours.enter_context(Connection(os.dup(self._socket.fileno())))
            lifeline, lifeline_holder = os.pipe()
            ours.callback(os.close, lifeline_holder)
            theirs.callback(os.close, lifeline)
            memory = theirs.enter_context(anonymous_file()).fileno()
            os.ftruncate(memory, SIZE_BYTES)
            self.scoreboard = Scoreboard(memory)
            inherited = (peer.fileno(), memory, lifeline)
            self._process = subprocess.Popen(
                [*command, *map(str, inherited)],
                env=self._database.environ,
                stdin=subprocess.DEVNULL,
                pass_fds=inherited,
                process_group=0,
            )
            self._resources = ours.pop_all()

    def _read(self) -> None:
        with suppress(EOFError, OSError):
            self._channel.send((self._database.assignment, self._deferral, self._index))
            while True:
                self._receive(self._channel.recv())

    def _receive(self, message: Message) -> None:
        self.heard_at = monotonic()
        match message:
            case Started():
                self.started = message
                self.started_at = self.heard_at
            case Report():
                self.report = message
            case Stopped():
                self.stopped = True
                self.error = message.error
            case MayFinish():
                self._idle_since = self._asked_at  # its empty claim began after the previous question
                self._asked_at = self.heard_at
                self._starts_when_idle = self.scoreboard.starts
        reply = self._handle(message)
        if isinstance(message, MayFinish):
            self.drained = bool(reply)
        if reply is not None:
            self._channel.send(reply)
