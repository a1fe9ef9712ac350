"""Periodic cleanup. Children do it too, but one that is recycled or killed may never live until its first turn."""

import logging
import threading
from contextlib import closing
from time import sleep

import psycopg

from jobrunner.db.call import first_line
from jobrunner.db.connect import Target
from jobrunner.db.session import Session
from jobrunner.process.logs import event
from jobrunner.supervisor.group import Group
from jobrunner.worker.background.maintenance import CLEANUP_SECONDS, clean_up


def maintain(group: Group) -> None:
    """Clean up a group's database until the group has finished. Run it in a daemon thread."""
    while True:
        sleep(CLEANUP_SECONDS)
        if all(slot.finished for slot in group.slots):
            return
        if group.started:  # a child has checked the schema
            _clean_up(group.detected_target, group.database.name)


def _clean_up(target: Target, database: str | None) -> None:
    try:
        with closing(Session(target, "maintenance")) as session:
            clean_up(session, stop=threading.Event())
    except psycopg.Error as error:
        event(logging.WARNING, "cleanup_failed", database=database, error=first_line(error))
