"""Shows the progress of --drain: a bar on a terminal, plain lines in a pipe, and a summary at the end."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Final, TextIO

lazy from rich.console import Console
lazy from rich.progress import BarColumn, MofNCompleteColumn, Progress, TimeElapsedColumn

from jobrunner.worker.reporter import Totals

LINE_EVERY_SECONDS: Final = 3.0

Watch = Callable[[Totals], None]


@contextmanager
def shown(out: TextIO, total: int) -> Iterator[Watch]:
    """Show the progress towards about `total` jobs during a with block."""
    if out.isatty():
        with _bar(out, total) as watch:
            yield watch
    else:
        yield _lines(out, total)


def summary(totals: Totals, seconds: float) -> str:
    """Return the last line."""
    lost = f", lost {totals.lost}" if totals.lost else ""
    return (
        f"done {totals.done}, failed {totals.failed}, released {totals.released}, dead {totals.dead}{lost}"
        f" in {seconds:.1f} s"
    )


@contextmanager
def _bar(out: TextIO, total: int) -> Iterator[Watch]:
    """Show a progress bar; log lines appear above it."""
    columns = ("jobs", BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), "{task.fields[bad]}")
    with Progress(*columns, console=Console(file=out), transient=True) as progress:
        task = progress.add_task("jobs", total=total, bad="")

        def watch(totals: Totals) -> None:
            bad = f"failed {totals.failed}, dead {totals.dead}" if totals.failed or totals.dead else ""
            progress.update(task, completed=totals.ran, total=max(total, totals.ran), bad=bad)

        yield watch


def _lines(out: TextIO, total: int) -> Watch:
    """Print a line every few seconds."""
    next_at = monotonic() + LINE_EVERY_SECONDS

    def watch(totals: Totals) -> None:
        nonlocal next_at
        if monotonic() >= next_at:
            next_at = monotonic() + LINE_EVERY_SECONDS
            print(f"{totals.ran} of {max(total, totals.ran)} jobs", file=out, flush=True)

    return watch
