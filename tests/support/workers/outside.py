"""The actions of a script that do not use the database, for both Python workers."""

import os
import time
from pathlib import Path


def act_outside(job_id, is_stopped, verb, text):
    log = Path(os.environ["WORKER_FOLDER"], f"{job_id}.log")
    if verb == "return":
        return text.replace("NUL", "\0")
    if verb == "raise":
        raise ValueError(text.replace("NUL", "\0"))
    if verb == "raise from":
        raise ValueError("x" * 9000) from ExceptionGroup("several", [ValueError(text)])
    with log.open("a") as file:
        file.write(f"{text}\n")
    if verb == "raise once" and log.read_text().splitlines().count(text) == 1:
        raise ValueError(text)
    while verb == "hang" or (verb == "pause" and not (log.with_suffix(".go").exists() or is_stopped())):
        time.sleep(0.05)  # polls for the test
    return None
