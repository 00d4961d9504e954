"""Warn when a file corrects a row of an earlier file, in a topic that is not known to be a table.

If keys first repeat within one file, they identify something else than a row, such as a customer.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.cluster.descriptions import description_of
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.errors import StreamlogError
from streamlog.record import Record

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

KEYS_MAX: Final = 1_000_000
"""The number of keys whose repetition is noticed."""


class RepeatedKeys:
    """The keys of one topic, up to the first one that repeats."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster, self._topic = cluster, topic
        self._files: dict[bytes | None, bytes | None] = {}
        """The file from which each key came."""
        self._are_unique: bool | None = None

    def check(self, records: list[Record]) -> None:
        """Inspect records before they are written. The first call reads the topic."""
        if self._are_unique is None:
            self._are_unique = (
                self._first_repeated(islice(self._cluster.topic(self._topic).read(), KEYS_MAX)) is None
            )
        if self._are_unique and (record := self._first_repeated(records)):
            self._are_unique, path = False, file_of(record)
            if self._files[record.key] != path and not self._is_declared():
                name, key = os.fsdecode(path or b""), (record.key or b"").decode(errors="replace")
                message = (
                    f"{name} repeats the key {key!r:.60} of an earlier file, and queries count both rows"
                )
                pitfalls.warn("import-repeats-key", f"topic {self._topic!r}", message, count=0)

    def _first_repeated(self, records: Iterable[Record]) -> Record | None:
        for record in records:
            if record.key in self._files:
                return record
            if record.key is not None and len(self._files) < KEYS_MAX:
                self._files[record.key] = file_of(record)
        return None

    def _is_declared(self) -> bool:
        """Return whether the user has stated how the topic is to be read."""
        described = description_of(self._cluster, self._topic)
        if described is not None and described.kind is not None:
            return True
        with suppress(StreamlogError):  # the user may not be allowed to read SQL's catalogue
            declared = [*self._cluster.sql("SHOW TABLES"), *self._cluster.sql("SHOW STREAMS")]
            return any(row["topic"] == self._topic for row in declared)
        return False
