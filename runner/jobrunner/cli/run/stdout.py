"""Looks after what handlers print: it goes out line by line, and is discarded while nobody reads it."""

import errno
import io
import logging
import os
import stat
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, Final

from jobrunner.cli.run.stalled_reader import PatientWriter
from jobrunner.process.launcher import is_whole_program
from jobrunner.process.logs import event
from jobrunner.process.platforms import CAN_WATCH_READERS, IS_UNIX, wait_for_hangups

STREAMS: Final = {1: "stdout", 2: "stderr"}
NO_READER: Final = (errno.EPIPE, errno.ECONNRESET, errno.EIO)  # of a pipe, a socket and a terminal
NEW_READER_SECONDS: Final = 1.0  # how often to look whether a named pipe has a reader again


@contextmanager
def managed_output() -> Iterator[None]:
    """Manage stdout and stderr during a with block. An application may go on after Django's `call_command`."""
    with _failed_writes_dropped(), _readers_watched(), _line_buffered_stdout():
        yield


@contextmanager
def _line_buffered_stdout() -> Iterator[None]:
    """Flush stdout at the end of each line. Python does so only for a terminal.

    Unbuffered output would mix the lines of several processes, since `print` writes its text and newline separately.
    """
    streams = (sys.stdout, sys.__stdout__)  # the application may have put a wrapper around the original
    buffered = [each for each in streams if isinstance(each, io.TextIOWrapper) and not each.line_buffering]
    _set_line_buffering(buffered, enabled=True)
    try:
        yield
    finally:
        _set_line_buffering(buffered, enabled=False)


def _set_line_buffering(streams: list[io.TextIOWrapper], *, enabled: bool) -> None:
    for stream in streams:
        with suppress(ValueError, OSError):  # the stream is closed or detached, or its reader has gone
            stream.reconfigure(line_buffering=enabled)


@contextmanager
def _failed_writes_dropped() -> Iterator[None]:
    """Keep `print` from hanging when the reader has stalled, and from raising when it has gone.

    That may come before `_readers_watched` has noticed. The command stays protected until its exit.
    """
    with ExitStack() as restore, ExitStack() as reports:
        for name, stream in (("stdout", sys.__stdout__), ("stderr", sys.__stderr__)):
            buffer = getattr(stream, "buffer", None)
            file = getattr(buffer, "raw", buffer)  # PYTHONUNBUFFERED leaves out the buffer
            if isinstance(file, io.FileIO) and "write" not in vars(file):
                write: Callable[[Any], int] = file.write
                if IS_UNIX and not file.closed and not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                    writer = PatientWriter(file, name)
                    write = writer.write
                    restore.callback(writer.close)
                    reports.callback(writer.report)
                vars(file)["write"] = partial(_write_or_drop, write)
                restore.callback(vars(file).pop, "write")
        if is_whole_program():
            restore.pop_all()
        yield


def _write_or_drop(write: Callable[[Any], int], data: Any) -> int:
    try:
        return write(data)
    except OSError as error:
        if error.errno not in NO_READER:
            raise
        return memoryview(data).nbytes


@contextmanager
def _readers_watched() -> Iterator[None]:
    """Point a stream without a reader at /dev/null. Programs that handlers start would otherwise die of SIGPIPE."""
    if not CAN_WATCH_READERS:
        yield
        return
    stop, stopper = os.pipe()
    thread = threading.Thread(target=_watch, args=[stop], name="output", daemon=True)
    thread.start()
    try:
        yield
    finally:
        os.write(stopper, b".")  # closing it would not do: a forked child may have a copy
        thread.join()
        os.close(stop)
        os.close(stopper)


def _watch(stop: int) -> None:
    watched = {each for each in STREAMS if _is_inherited(each)}
    originals: dict[int, int] = {}  # copies of the streams that now lead to /dev/null
    with suppress(OSError):  # the application has closed a stream
        while stop not in (ended := wait_for_hangups(watched, NEW_READER_SECONDS if originals else None, stop)):
            for each in ended:
                originals[each] = os.dup(each)
                with open(os.devnull, "wb") as null:
                    os.dup2(null.fileno(), each)
            for each in ended:
                event(logging.WARNING, "output_discarded", stream=STREAMS[each], reason="its reader has ended")
            for each, original in list(originals.items()):
                if not wait_for_hangups([original], 0):
                    os.dup2(original, each)
                    os.close(originals.pop(each))
    for original in originals.values():
        os.close(original)


def _is_inherited(descriptor: int) -> bool:
    """In a process that was started with a stream closed, another file or socket may have its number."""
    return (sys.__stdout__ if descriptor == 1 else sys.__stderr__) is not None
