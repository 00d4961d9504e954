"""The headers of a dead letter's copy, which `client.groups.resent_copies` describes."""

from typing import Final

lazy from streamlog.record import Headers, Record

TIMESTAMP: Final = "__streamlog.resent.timestamp"
GROUP: Final = "__streamlog.resent.group"
FAILURE: Final = "__streamlog.resent.failure"
TOPIC: Final = "__streamlog.resent.topic"


def is_copy_for_other(topic: str, headers: Headers, group_id: str) -> bool:
    """Return whether a record of a topic is a copy that only another group is to process."""
    is_copy = bool(headers) and headers[-1] == (TOPIC, topic.encode())
    return is_copy and dict(headers).get(GROUP) not in (None, group_id.encode())


def is_copy_for_group(record: Record) -> bool:
    """Return whether a record repeats an earlier one of its topic, for one group to process again."""
    return (TOPIC, record.topic.encode()) in record.headers[-1:] and GROUP in dict(record.headers)
