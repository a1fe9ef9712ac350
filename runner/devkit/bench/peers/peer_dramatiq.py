"""Dramatiq in one process: bulk N | worker. BENCH_DSN is the URL of Redis."""

import os
import signal
import sys
from typing import Final

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import AsyncIO
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from peerwork import HANDLER, concurrency, run, run_async

URL: Final = os.environ["BENCH_DSN"]
broker: Final = RedisBroker(url=URL)
if HANDLER == "result":
    broker.add_middleware(Results(backend=RedisBackend(url=URL), store_results=True))
if HANDLER == "noop_async":
    broker.add_middleware(AsyncIO())
actor: Final = dramatiq.actor(run_async if HANDLER == "noop_async" else run, broker=broker, max_retries=0)

if sys.argv[1] == "bulk":
    for n in range(int(sys.argv[2])):
        actor.send(n)
else:
    broker.emit_after("process_boot")
    worker = dramatiq.Worker(broker, worker_threads=concurrency(8))
    worker.queue_prefetch = 500  # with the default, the consumer sleeps between small batches
    worker.start()
    signal.pause()
