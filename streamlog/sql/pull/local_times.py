"""Warn when a query compares the local times of a log with times in UTC: the current time, or another log's."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.rows import ResultWarning
from streamlog.files.log_times import has_zone, lacks_zone
from streamlog.sql import syntax
from streamlog.sql.columns.sampled_lines import LineSampler, sample_of
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.execution import warn, warn_by_name
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of
from streamlog.values.times import epoch_ms

if TYPE_CHECKING:
    from streamlog.columns import Columns

_NAME: Final = "log-times-are-local"
_CLOCKS: Final = frozenset({"NOW", "CURRENT_TIMESTAMP", "CURRENT_DATE"})
_DELAY_MS_MAX: Final = 900_000
"""The time within which a line counts as copied right after it was logged."""


def check_local_times(topic: TopicSource, query: syntax.Query) -> None:
    """Add a warning to the statement's result if the topic's first records have local times."""
    names = {part.name.upper() for part in parts_of(query) if isinstance(part, (syntax.Name, syntax.Call))}
    if (
        "TIME" not in names
        or "CONVERT_TZ" in names
        or names.isdisjoint(_CLOCKS)
        or pitfalls.is_ignored(_NAME)
    ):
        return
    if "time" in topic.value_columns and _has_local_times(topic):
        subject, message = (
            f"topic {topic.name!r}",
            "its times seem to be local, but the query's current time is in UTC",
        )
        pitfalls.record(_NAME, subject, message, count=0)
        warn([ResultWarning(pitfalls.describe(_NAME, subject, message), 0, topic.name)])


def check_mixed_zones(topic: TopicSource, query: syntax.Query) -> None:
    """Let a query that computes with `time` warn if it reads both local times and times that are converted to UTC."""
    parts = list(parts_of(query))
    uses = sum(isinstance(part, syntax.Name) and part.name.lower() == "time" for part in parts)
    selections = [part.expression for part in parts if isinstance(part, syntax.Selected)]
    shown = sum(isinstance(part, syntax.Name) and part.name.lower() == "time" for part in selections)
    choices = (query.where, *(part for part in parts if isinstance(part, syntax.Case)))
    # A query that chooses by file either reads one log, or converts each in its own way.
    chooses_files = any(name.name.lower() == "headers" for name in columns_in(choices))
    if uses > shown and not chooses_files and topic.log_checks is not None:
        topic.check_times = _MixedZones(topic.name, query).check


class _MixedZones:
    """A check of a sample of each batch. It does nothing on a machine whose local time is UTC."""

    def __init__(self, topic: str, query: syntax.Query) -> None:
        self._topic = topic
        self._sampler = LineSampler(query)
        self._is_active = any(
            epoch_ms(day) != epoch_ms(day, is_local=True)
            for day in (datetime(2026, 1, 1), datetime(2026, 7, 1))
        )
        self._are_zoned: set[bool] = set()
        self._has_text = False

    def check(self, part: Columns) -> None:
        if not self._is_active:
            return
        if (
            self._are_zoned
            and not self._has_text
            and all(value[:1] == b"{" for value in sample_of(part) if value)
        ):
            return  # A topic of only JSON needs no further work.
        for line in self._sampler.lines(part):
            if line.time:
                self._are_zoned.add(has_zone(line.time))
                self._has_text |= not line.is_json
        if len(self._are_zoned) > 1 and self._has_text:
            self._is_active = False
            message = "time is in UTC for the lines that have a zone, but seems to be local for the others"
            remedy = (
                "Import the logs with --line-time and use FROM_UNIXTIME(rowtime), or convert only the local ones, as "
                "in CASE WHEN headers['file'] LIKE '%app.log' THEN CONVERT_TZ(time, 'Europe/Paris', 'UTC') ELSE time END"
            )
            warn_by_name(_NAME, f"topic {self._topic!r}", message, self._topic, remedy)


def _has_local_times(topic: TopicSource) -> bool:
    part = next(topic.records(), None)
    if part is None:
        return False
    rows = zip(topic.block(part, ["time"])["time"], part.timestamps or (), part.values or (), strict=True)
    latest = max((row for row in rows if isinstance(row[0], datetime) and row[0].year > 1970), default=None)
    if latest is None:
        return False
    time, copied_ms, line = latest
    utc_ms, local_ms = epoch_ms(time), epoch_ms(time, is_local=True)
    if utc_ms == local_ms or abs(copied_ms - utc_ms) < _DELAY_MS_MAX:
        return False
    # A record that was parsed with a pattern no longer shows whether its line had a zone.
    is_plausible = not topic.inferred_fields or abs(copied_ms - local_ms) < _DELAY_MS_MAX
    return is_plausible and lacks_zone((line or b"").decode(errors="replace"))
