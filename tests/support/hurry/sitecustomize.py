"""Makes a process's monotonic clock run ten times as fast, and shortens the waits of its threads to match."""

import threading
import time

TIMES = 10
_now, _began, _wait = time.monotonic, time.monotonic(), threading.Condition.wait
time.monotonic = lambda: _began + TIMES * (_now() - _began)
threading.Condition.wait = lambda self, timeout=None: _wait(self, None if timeout is None else timeout / TIMES)
