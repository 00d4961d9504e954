"""Warn when a query compares the local times of a log with the current time, which is in UTC."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from streamlog import pitfalls
from streamlog.client.rows import ResultWarning
from streamlog.files.log_times import lacks_zone
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.execution import warn
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.values.times import epoch_ms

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
