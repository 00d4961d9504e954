"""Latency statistics: average, maximum and percentiles."""

from typing import ClassVar

type Percentiles = tuple[tuple[str, float], ...]


class Latencies:
    """Latency samples in milliseconds. All samples are kept, so percentiles are exact."""

    PRODUCER: ClassVar[Percentiles] = (("50th", 0.5), ("95th", 0.95), ("99th", 0.99), ("99.9th", 0.999))
    END_TO_END: ClassVar[Percentiles] = (("50th", 0.5), ("99th", 0.99), ("99.9th", 0.999))

    def __init__(self) -> None:
        self._all: list[float] = []
        self._sorted = False

    def __len__(self) -> int:
        return len(self._all)

    def add(self, milliseconds: float) -> None:
        """Add a sample."""
        self._all.append(milliseconds)
        self._sorted = False

    @property
    def average(self) -> float:
        return sum(self._all) / len(self._all) if self._all else 0.0

    @property
    def maximum(self) -> float:
        return max(self._all, default=0.0)

    def percentile(self, share: float) -> float:
        """Return the latency at quantile `share` (by rank, as in Kafka's tool), or 0 without samples."""
        if not self._all:
            return 0.0
        if not self._sorted:
            self._all.sort()
            self._sorted = True
        return self._all[min(int(share * len(self._all)), len(self._all) - 1)]

    def document(self) -> dict[str, float]:
        """Return the statistics as a JSON object."""
        named = {name: self.percentile(share) for name, share in self.PRODUCER}
        return {"average": self.average, "maximum": self.maximum, **named, "samples": len(self)}
