"""Dead jobs with awkward error texts."""

import random

from factories.jobs import Connection

PIECES = (
    *(" ", " ", "  ", "\t", "\n", "\r", "\r\n", " \n", "\f", "\v", "\x1b[0m", "\x7f", "\x85"),
    *("\xa0", "\u200b", "\u2028", "\u202e", "\u3000", "\ue000", "\ufeff", "\uffff", "é", "٣", "語", "🙂"),
    *("…", "… ", ": ", "HTTP ", "503", "451", "0", "12345", "fe", "x", "Error", "@", ".", "-", "/", "_", "<html>"),
    *("'", '"', "\\", "\\n", "$HOME", "$'", "`", "!", "*", "%", "%s", "+", "&amp;", "&#", "=", "#", "{}", "--"),
)


def random_errors(seed: int, count: int) -> list[str]:
    """Return texts that share their beginnings. Many end near the length at which a pattern is cut, or far beyond."""
    chance = random.Random(seed)
    in_line = [piece for piece in PIECES if "\n" not in piece]
    errors = [""]
    while len(errors) < count:
        length = chance.choice([0, 0, 3, 10, 199, chance.randint(250, 302), chance.randint(294, 302), 3000])
        pieces = chance.choice([in_line, ["word", " "], ["x"], ["語"], chance.sample(in_line, 4)])
        start = "".join(chance.choices(pieces, k=length))[:length]
        errors += [start + "".join(chance.choices(PIECES, k=chance.randrange(6))) for _ in range(4)]
        errors += [start + chance.choice(["", " ", " \nx", "\r\nx", "…"])]
    return errors


def die_of(conn: Connection, errors: list[str]) -> dict[str, set[int]]:
    """Create a dead job for each error, and return the IDs for each pattern."""
    query = """
        with dead as (
          insert into mdm.aa_job (job_kind, priority, max_attempts, status, completed_at, last_error)
          select 'reindex', 1, 1, 'dlq', now(), unnest(%s::text[])
          returning id, last_error)
        select mdm._error_fingerprint(last_error), array_agg(id) from dead group by 1"""
    return {pattern: set(job_ids) for pattern, job_ids in conn.execute(query, [errors])}


def dead_ids(conn: Connection) -> set[int]:
    return {job_id for [job_id] in conn.execute("select id from mdm.aa_job where status = 'dlq'")}
