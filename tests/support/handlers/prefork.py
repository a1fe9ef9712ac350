"""A Celery application for runners in processes of their own. Its tasks append lines to the file PREFORK_LOG."""

import atexit
import cProfile
import ctypes
import fcntl
import logging
import os
import signal
import socket
import sys
import threading
from contextlib import suppress
from functools import cache, partial
from time import sleep

from billiard import current_process
from celery import Celery, signals
from celery.exceptions import SoftTimeLimitExceeded
from celery.utils.log import get_task_logger

from jobrunner.celery import attach

app = Celery("prefork", set_as_current=False)
jobs = attach(app)
task = partial(app.task, shared=False)


def write(line):
    with open(os.environ["PREFORK_LOG"], "a") as log:
        log.write(f"{line}\n")


if os.environ.get("PREFORK_SIGNALS"):
    for name in ("worker_init", "worker_process_init", "worker_ready", "worker_shutdown"):
        getattr(signals, name).connect(lambda name=name, **_: write(name), weak=False)
if os.environ.get("PREFORK_INDEX"):
    signals.celeryd_init.connect(lambda options, **_: write(f"queues {options['queues']}"), weak=False)
    signals.worker_process_init.connect(lambda **_: write(f"index {current_process().index}"), weak=False)
if path := os.environ.get("PREFORK_PORT"):
    port = socket.create_server(path, family=socket.AF_UNIX)
    atexit.register(os.unlink, path)
if os.environ.get("PREFORK_READY"):
    for name in ("worker_ready", "worker_shutdown"):
        getattr(signals, name).connect(lambda name=name, **_: write(f"{name} {os.getpid()}"), weak=False)
if path := os.environ.get("PREFORK_ROOT_LOG"):
    logging.basicConfig(handlers=[logging.StreamHandler(), logging.FileHandler(path)])


@task(name="mail")
def mail(line, fail=False):
    write(line)
    if fail:
        raise KeyError(line)


@task(name="alert")
def alert(request, error, traceback):
    write(f"alert {type(error).__name__}")


@task(name="crash")
def crash():
    write("crash")
    os._exit(9)


@task(name="crash_late", acks_late=True)
def crash_late():
    crash()


@task(name="nap")
def nap(seconds):
    write("nap")
    try:
        sleep(seconds)
    except SoftTimeLimitExceeded:
        write("woken")


@task(name="profiled")
def profiled():
    with cProfile.Profile():
        write("profiled")


@task(name="signal_own_thread")
def signal_own_thread():
    """Of two signals that are sent together, the kernel may give both to any thread."""
    threading.Timer(1, signal.raise_signal, [signal.SIGTERM]).start()


@task(name="outlast_grace")
def outlast_grace():
    write("working")
    threading.Event().wait(45)  # with the clock of tests/support/hurry, a tenth of that


@task(name="stubborn", acks_late=True)
def stubborn():
    write("stubborn")
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    sleep(600)


@task(name="hog")
def hog():
    write("hog")
    ctypes.PyDLL(None).sleep(600)  # keeps the GIL


@task(name="sign")
def sign():
    write(f"signed {os.getpid()}")


@task(name="hold")
def hold(path):
    write("holding")
    while not os.path.exists(path):
        sleep(0.05)
    write("held")


@task(name="linger", bind=True)
def linger(self, then):
    """Leave behind a thread that never ends, and an atexit hook that waits for it."""
    thread = threading.Thread(target=sleep, args=[600])
    thread.start()
    atexit.register(thread.join)
    write(f"lingering {os.getpid()}")
    if then == "exit":
        raise SystemExit
    if then == "terminate":
        app.control.revoke(self.request.id, terminate=True)
    with suppress(BaseException if then == "swallow" else ()):
        sleep(600)


@task(name="lock")
def lock(path, seconds):
    """Lock a file as a C library does, whose descriptors survive an exec."""
    fcntl.flock(ctypes.CDLL(None).open(path.encode(), os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    write("locked")
    sleep(seconds)


@task(name="freeze")
def freeze(seconds):
    write("frozen")
    ctypes.PyDLL(None).sleep(seconds)  # with the GIL


@task(name="spin")
def spin():
    while True:
        sleep(0.05)


@task(name="traced")
def traced():
    write(f"traced {hasattr(sys.modules.get('sitecustomize'), 'IS_TRACING')}")


@cache
def kept_connection():
    """A server that answers each name with itself, but Ada's only when the next request arrives."""
    ours, theirs = socket.socketpair()

    def serve():
        unanswered = b""
        for name in theirs.makefile("rb"):
            unanswered += name
            if name != b"ada\n":
                theirs.sendall(unanswered)
                unanswered = b""

    threading.Thread(target=serve, daemon=True).start()
    return ours


@task(name="look_up")
def look_up(name):
    kept_connection().sendall(f"{name}\n".encode())
    os.chdir("/")
    write(f"{name} got {kept_connection().recv(4).decode().strip()} in {os.getpid()}")


@task(name="look_around")
def look_around():
    get_task_logger(__name__).info("looking around")
    write(f"main thread: {threading.current_thread() is threading.main_thread()}")
    try:
        mail.delay("child").get()
    except RuntimeError:
        write("no waiting")


@task(name="introduce")
def introduce():
    get_task_logger(__name__).warning("card declined")


@jobs.handler
def native():
    write("native")
