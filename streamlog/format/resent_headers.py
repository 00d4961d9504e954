"""The headers of a dead letter's copy, which `client.groups.resent_copies` describes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from streamlog.record import Record

TIMESTAMP: Final = "__streamlog.resent.timestamp"
GROUP: Final = "__streamlog.resent.group"
FAILURE: Final = "__streamlog.resent.failure"
TOPIC: Final = "__streamlog.resent.topic"


def is_copy_for_group(record: Record) -> bool:
    """Return whether a record repeats an earlier one of its topic, for one group to process again."""
    return (TOPIC, record.topic.encode()) in record.headers[-1:] and GROUP in dict(record.headers)
