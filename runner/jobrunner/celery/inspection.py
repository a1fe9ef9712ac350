"""Answers `inspect` and `ping` from the database. All runners on a host count as one worker, celery@HOST."""

import logging
from collections import defaultdict
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, Final

from kombu import Exchange, Queue
from kombu.utils.functional import maybe_list

from jobrunner.celery import internals, messages
from jobrunner.celery.db import Database
from jobrunner.celery.namespaces import qualified
from jobrunner.celery.routing import OTHER_QUEUES
from jobrunner.errors import PermanentError
from jobrunner.process.logs import event

QUESTIONS: Final = ("ping", "stats", "active_queues", "registered", "active", "reserved", "scheduled", "query_task")
MOST_SCHEDULED: Final = 10_000  # where mdm.inspect_celery stops

Row = Mapping[str, Any]


def answer(
    app: Any, database: Database, namespace: str | None, question: str, arguments: Row, destination: Any
) -> list[dict[str, Any]]:
    """Return the reply of each worker, or of those in `destination`, whose hosts alone count."""
    hosts = defaultdict(list)
    for runner in sorted(database.inspect("runners", namespace=namespace), key=lambda each: each["runner_id"]):
        hosts[_host(runner)].append(runner)
    tasks = defaultdict(list)
    if question in ("active", "reserved", "query_task"):
        for task in database.inspect("claimed", namespace=namespace):
            tasks[_host(task)].append({**task, "state": "active" if task["started_at"] else "reserved"})
    if question in ("scheduled", "query_task"):  # no worker holds these, so each goes to the first that could run it
        serving = {kind: host for host in reversed(hosts) for runner in hosts[host] for kind in runner["kinds"]}
        scheduled = database.inspect("scheduled", namespace=namespace)
        if len(scheduled) >= MOST_SCHEDULED:
            event(logging.WARNING, "celery_inspect_cut_short", question=question, tasks=len(scheduled))
        for task in scheduled:
            tasks[serving.get(task["job_kind"], "")].append({**task, "state": "scheduled"})
    names = maybe_list(destination) or [f"celery@{host}" for host in hosts]
    return [
        {name: _reply(app, namespace, question, arguments, name, hosts[host], tasks[host])}
        for name in names
        if (host := name.rpartition("@")[2]) in hosts
    ]


def queue_length(database: Database, namespace: str | None, queue: str) -> int:
    """Count the tasks that are due in a queue."""
    return int(database.inspect("length", namespace=namespace, queue=queue, shared_queue=OTHER_QUEUES)[0]["length"])


def _reply(
    app: Any, namespace: str | None, question: str, arguments: Row, name: str, runners: list[Any], tasks: list[Any]
) -> Any:
    kinds = {kind: queue for runner in runners for kind, queue in runner["kinds"].items() if queue != OTHER_QUEUES}
    if question == "ping":
        return {"ok": "pong"}
    if question == "stats":
        pids = [pid for runner in runners if (pid := _pid(runner))]
        pool = {"max-concurrency": sum(runner["slots"] for runner in runners), "processes": pids}
        uptime = int(max(runner["uptime_seconds"] for runner in runners))
        return {"pid": min(pids, default=None), "pool": pool, "total": {}, "uptime": uptime}
    if question == "active_queues":
        return [_queue(app, queue).as_dict(recurse=True) for queue in sorted(set(filter(None, kinds.values())))]
    if question == "registered":
        names = [kind.removeprefix(qualified(namespace, "")) for kind in kinds]
        return sorted(each for each in names if ":" not in each)
    if question == "query_task":
        tasks = [task for task in tasks if task["payload"].get("id") in maybe_list(arguments["ids"])]
    requests = list(_requests(app, name, tasks, is_safe=bool(arguments.get("safe"))))
    if question == "scheduled":
        return [{"eta": task["available_at"], "priority": 6, "request": request} for task, request in requests]
    if question == "query_task":
        return {request["id"]: [task["state"], request] for task, request in requests}
    return [request for task, request in requests if task["state"] == question]


def _requests(app: Any, worker: str, tasks: list[Any], *, is_safe: bool) -> Iterator[tuple[Row, dict[str, Any]]]:
    """Describe tasks as Celery's `Request.info` does. A login that cannot claim them gets what operators see."""
    for task in tasks:
        payload = task["payload"]
        args, kwargs = payload.get("args"), payload.get("kwargs")
        delivery_info = {"exchange": "", "routing_key": payload.get("queue"), "priority": None, "redelivered": False}
        try:
            message = messages.load(task)
            delivery_info |= {**message.delivery_info, "priority": message.properties.get("priority")}
            if not is_safe:
                args, kwargs, _ = internals.decode(app, message)
        except PermanentError:
            pass
        started_at = task["started_at"] and datetime.fromisoformat(task["started_at"]).timestamp()
        yield (
            task,
            {
                "id": payload.get("id"),
                "name": payload["task"],
                "type": payload["task"],
                "args": args,
                "kwargs": kwargs,
                "hostname": worker,
                "time_start": started_at,
                "acknowledged": bool(started_at),
                "delivery_info": delivery_info,
                "worker_pid": _pid(task) if started_at else None,
            },
        )


def _queue(app: Any, name: str) -> Any:
    return app.amqp.queues.get(name) or Queue(name, Exchange(name), name)


def _host(row: Row) -> str:
    return str(row["runner_id"]).partition("/")[0]


def _pid(row: Row) -> int | None:
    """A worker in another language may have any ID."""
    pid = [*str(row["runner_id"]).split("/"), ""][1]
    return int(pid) if pid.isdecimal() else None
