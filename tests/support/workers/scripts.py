"""Workflows as data, which the handler `script` of each worker follows, and the outcome that all must give them.

An action is a verb with its arguments. `write` and `sql` use the job's transaction, and `try` catches any error.
`note`, `pause` and `raise once` add their text to a file, as an outside effect. A pause ends when the test or a stop
signal says so, and `hang` never ends. `transaction` uses the library that the payload names, `nested` opens
another through it, and `direct` bypasses it. The value of the last action is the result.
NUL in a text stands for that character.
"""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Script:
    actions: list
    status: str = "done"
    writes: list = field(default_factory=list)
    notes: list = field(default_factory=list)
    result: object = None
    attempts: int = 1  # since the last wait; the kind allows two


def step(name, *actions):
    return ["step", name, actions]


def write(text):
    return ["write", text]


def wait(name, item, timeout=None):
    return ["wait", name, item, timeout]


def child(*actions):
    return {"job_kind": "script", "payload": {"actions": actions}, "max_attempts": 1}


def catch(action, *otherwise):
    return ["try", [action], otherwise]


def transaction(*actions, level=None):
    return ["transaction", actions, level]


def nested(*actions):
    return ["nested", actions]


SLEEP = wait("sleep", {"sleep": "0s"})
PAUSE = ["pause", "paused"]
DEAD_CHILD = wait("ship", child(["raise", "lost"]))
BAD_SQL = ["sql", "select 1 / 0"]

OUTCOMES = {
    "a wait is not caught": Script(
        [step("charge", ["note", "charge"]), catch(wait("ship", child(["return", "sent"])), ["note", "refund"])],
        notes=["charge"],
        result="sent",
    ),
    "a failed step is rolled back": Script(
        [catch(step("pay", write("debit"), ["raise", "declined"]), write("told"))], writes=["told"]
    ),
    "a failed statement is rolled back with its step": Script(
        [catch(step("pay", write("debit"), BAD_SQL), step("tell", write("told")))], writes=["told"]
    ),
    "a caught error stays after a wait": Script(
        [
            [
                "try",
                [step("pay", write("debit"), ["raise once", "pay"]), write("shipped")],
                [step("tell", write("told")), SLEEP, ["return", "declined"]],
            ]
        ],
        writes=["told"],
        notes=["pay"],
        result="declined",
    ),
    "a step that is tried again fails first in every run": Script(
        [catch(step("pay", ["raise once", "pay"]), ["note", "again"], step("pay", write("debit"))), SLEEP],
        writes=["debit"],
        notes=["pay", "again", "again"],
    ),
    "a retry repeats only the failed step": Script(
        [step("a", write("a")), step("b", write("b"), ["raise once", "b"])],
        writes=["a", "b"],
        notes=["b", "b"],
        attempts=2,
    ),
    "a dead child ends its parent": Script([DEAD_CHILD, write("shipped")], "dlq"),
    "a dead child is caught": Script([catch(DEAD_CHILD, step("undo", write("undone"))), SLEEP], writes=["undone"]),
    "a timeout of a wait is caught": Script(
        [catch(wait("review", {"signal": "never"}, "0.01s"), ["return", "late"])], result="late"
    ),
    "a swallowed database error fails the attempt": Script([write("lost"), catch(BAD_SQL)], "dlq", attempts=2),
    "an error with a NUL is reported": Script([["raise", "aNULb"]], "dlq", attempts=2),
    "a result that cannot be stored is dropped": Script([write("once"), ["return", "NUL"]], writes=["once"]),
    "a dropped result is no result": Script([wait("child", child(["return", "NUL"]))], "dlq"),
    "a step whose value cannot be stored is not repeated": Script(
        [step("a", ["note", "a"], ["return", "NUL"])], "dlq", notes=["a"]
    ),
    "a write before a wait is refused": Script([write("repeated"), SLEEP], "dlq"),
    "a write before a step is refused": Script([write("repeated"), step("a")], "dlq"),
    "a wait for an unknown kind is retried": Script([catch(wait("a", {"job_kind": "unknown"}))], "dlq", attempts=2),
    "a wait for an invalid job is refused": Script([catch(wait("a", child() | {"lock_key": ""}))], "dlq"),
    "a wait that is used twice is refused": Script([SLEEP, SLEEP], "dlq"),
    "a repeated step name stops the job": Script(
        [step("a", write("a")), catch(step("a", write("b")), write("c"))], "dlq", writes=["a"]
    ),
    "progress is no step": Script([step("progress")], "dlq"),
}

# Only for the samples, with each library.
TRANSACTIONS = {
    "a retry does not repeat it": Script(
        [transaction(write("a")), ["raise once", "down"]], writes=["a"], notes=["down"] * 2, attempts=2
    ),
    "a dead job leaves nothing": Script([transaction(write("a")), ["raise", "down"]], "dlq", attempts=2),
    "its rollback spares the other writes": Script(
        [write("a"), transaction(write("b")), catch(transaction(write("lost"), BAD_SQL)), write("c")],
        writes=["a", "b", "c"],
    ),
    "one that only reads spares them too": Script([write("a"), transaction(["sql", "select 1"])], writes=["a"]),
    "it commits with its step": Script(
        [step("a", transaction(write("a"))), step("b", transaction(write("b")), ["raise once", "b"]), SLEEP],
        writes=["a", "b"],
        notes=["b", "b"],
    ),
    "its rollback spares its step": Script(
        [step("a", write("a"), catch(transaction(write("lost"), ["raise", "no"])), write("b"))], writes=["a", "b"]
    ),
    "one inside another rolls back alone": Script(
        [transaction(write("a"), catch(nested(write("lost"), BAD_SQL)), nested(write("b")), write("c"))],
        writes=["a", "b", "c"],
    ),
    "a swallowed error inside it fails the attempt": Script(
        [transaction(write("lost"), catch(BAD_SQL))], "dlq", attempts=2
    ),
    "read committed is accepted": Script([transaction(write("a"), level="read committed")], writes=["a"]),
    "serializable is refused": Script(
        [catch(transaction(write("a"), ["note", "written"], level="serializable"), write("b"))], "dlq"
    ),
    "a commit in a query is refused": Script([write("a"), catch(["sql", "select 1; commit"], write("b"))], "dlq"),
    "a rollback in a query is refused": Script([write("a"), catch(["sql", "select 1; rollback"], write("b"))], "dlq"),
    "a commit without a begin is refused": Script([write("a"), ["sql", "commit"]], "dlq"),
    "a chained rollback does not lose a write": Script(
        [write("a"), ["sql", "rollback and chain"], write("b")], "dlq", attempts=2
    ),
}

# The test cancels each when it has paused. The handler then goes on as if its work were complete.
CANCELLATIONS = {
    name: Script(actions, "failed", writes, ["paused"])
    for name, actions, writes in [
        ("before a step", [PAUSE, step("a", ["note", "a"])], []),
        ("in a step", [step("a", write("a")), step("b", write("b"), PAUSE)], ["a"]),
        ("in a caught step", [catch(step("a", write("a"), PAUSE), step("b", write("b"))), write("c")], []),
        ("before a wait", [step("a", write("a")), PAUSE, wait("child", child(["note", "child"]))], ["a"]),
        ("in a step after a wait", [step("a", write("a")), SLEEP, step("b", write("b"), PAUSE)], ["a"]),
        ("after progress", [["progress", 1], write("a"), PAUSE], []),
        ("before the completion", [step("a", write("a")), SLEEP, write("b"), PAUSE], ["a"]),
    ]
}
