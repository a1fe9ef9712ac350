"""Combines the metrics of several databases into one exposition."""

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor

from prometheus_client import Metric
from prometheus_client.registry import Collector


class ByDatabase(Collector):
    """Merges collectors, and labels their samples with the database's name if it has one."""

    def __init__(self, collectors: Mapping[str | None, Collector]) -> None:
        self._collectors = collectors

    def collect(self) -> Iterable[Metric]:
        """Collect in parallel, so that the waits for slow databases do not add up."""
        with ThreadPoolExecutor(len(self._collectors)) as threads:
            collected = threads.map(lambda collector: list(collector.collect()), self._collectors.values())
        merged: dict[str, Metric] = {}
        for name, families in zip(self._collectors, collected, strict=True):
            label = {"database": name} if name else {}
            for family in families:
                combined = merged.setdefault(family.name, Metric(family.name, family.documentation, family.type))
                combined.samples += [sample._replace(labels=sample.labels | label) for sample in family.samples]
        return merged.values()
