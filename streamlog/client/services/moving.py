"""The interface through which a mirror moves the state that streams, SQL and connectors have stored.

A copy of a topic has another ID, and may have other offsets. The mirror knows how they translate (`Translation`),
and each part knows where its own formats contain them (`StoredState`).
"""

from typing import Final, NamedTuple, Protocol
lazy from collections.abc import Iterable, Mapping

lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import OffsetAndMetadata, Record

MIRROR_PREFIX: Final = "__streamlog_mirror_"
"""With the source's cluster ID, the name of the topic in which a target keeps a mirror's positions."""


class Translation(Protocol):
    """The copies of a source's topics, which are identified by their ID in the source."""

    source: "Cluster"

    def topic_id(self, topic_id: str) -> str:
        """Return the ID of a topic's copy. The ID of a topic without a copy is returned unchanged."""

    def offset(self, topic_id: str, partition: int, offset: int) -> int:
        """Return the target offset after the copies of all records before a source offset."""

    def complete_from(self, topic_id: str, partition: int) -> int:
        """Return the source offset after the last record that was deleted before it could be copied."""

    def source_entries(self, topic: str) -> Mapping[bytes, Record]:
        """Return the latest record of each key that has a value in a topic of the source."""


class StateEntry(NamedTuple):
    """A translated key and value of a compacted topic."""

    topic_id: str
    """The source's ID of the mirrored topic that the entry moves with."""
    key: bytes
    value: bytes
    original: "Record | None" = None
    """The untranslated record, if it is also copied as it is."""


class StoredState:
    """The stored formats of one part. A subclass overrides the methods for those that contain IDs or offsets."""

    def __init__(self, copies: Translation) -> None:
        self.copies = copies

    def entries(self, topic_ids: Mapping[str, str]) -> Iterable[tuple[str, Iterable[StateEntry]]]:
        """Return compacted topics with the entries to write to them, given the ID of each mirrored topic."""
        return ()

    def commit_metadata(self, group: str, topic_id: str, partition: int, commit: OffsetAndMetadata) -> str:
        """Return the metadata of a commit for the target, or an empty string if this part has not written it."""
        return ""

    def records(self, topic: str, records: list[Record]) -> list[Record]:
        """Return the records of one partition as they must be copied, one for each."""
        return records
