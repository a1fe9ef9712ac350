"""On PYTHONPATH, shows the package `jobrunner` a standard library like that of Windows.

What only Unix has is hidden, `select` takes only sockets, and output has a code page. Other packages still see Linux,
because their code for Windows cannot run here.
"""

import builtins
import os
import select
import signal
import stat
import sys

UNIX_MODULES = {"fcntl", "grp", "pty", "pwd", "resource", "termios", "tty"}
UNIX_NAMES = {
    "os": "EX_DATAERR EX_TEMPFAIL O_ASYNC O_CLOEXEC O_NONBLOCK fork getpgrp getuid killpg memfd_create "
    "register_at_fork set_blocking setsid tcgetpgrp uname",
    "select": "POLLIN POLLOUT epoll poll",
    "signal": "SIGALRM SIGCHLD SIGHUP SIGKILL SIGPIPE SIGQUIT SIGUSR1 SIGUSR2 alarm pthread_kill setitimer",
    "socket": "AF_UNIX",
    "sys": "",
}


def select_sockets(read, write, failed, seconds):
    if not all(stat.S_ISSOCK(os.fstat(each).st_mode) for each in (*read, *write, *failed)):
        raise OSError("not a socket")
    return select.select(read, write, failed, seconds)


WINDOWS_NAMES = {
    ("os", "O_BINARY"): 0,
    ("select", "select"): select_sockets,
    ("signal", "SIGBREAK"): signal.SIGQUIT,
    ("sys", "platform"): "win32",
}


class WindowsModule:
    def __init__(self, module):
        vars(self)["_module"] = module

    def __getattr__(self, name):
        module = self._module.__name__
        if name in UNIX_NAMES[module].split():
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return WINDOWS_NAMES[module, name] if (module, name) in WINDOWS_NAMES else getattr(self._module, name)

    def __setattr__(self, name, value):
        setattr(self._module, name, value)


def import_as_on_windows(name, globals=None, *args, **kwargs):
    is_ours = (globals or {}).get("__name__", "").partition(".")[0] == "jobrunner"
    if is_ours and name in UNIX_MODULES:
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)
    module = real_import(name, globals, *args, **kwargs)
    return WindowsModule(module) if is_ours and name in UNIX_NAMES else module


real_import = builtins.__import__
builtins.__import__ = import_as_on_windows
sys.stdout.reconfigure(encoding="cp1252")
