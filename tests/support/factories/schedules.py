"""Timings whose runs never fall into a test, on whatever day and at whatever hour it runs."""

from datetime import UTC, datetime

_NOW = datetime.now(UTC)
FAR_MONTH = (_NOW.month + 5) % 12 + 1  # half a year away
YEARLY = f"0 0 1 {FAR_MONTH} *"
PAST_RUNS = [at for year in range(2020, _NOW.year + 1) if (at := datetime(year, FAR_MONTH, 1, tzinfo=UTC)) < _NOW]
# Intervals count from 1970, so the present is halfway between the tenth and the eleventh run.
RARE_SECONDS = int(_NOW.timestamp() / 10.5)
