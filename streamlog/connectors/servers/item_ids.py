"""Decide which items of an HTTP source with `id` are new, and whether its topic is a table.

The first field of an ID is the record's key, and any others are its version. A topic that gets several versions of an
item is described as a table, unless the server lists them together, as it does for `id=["order", "line"]`.

`streamlog connect` names a connector after its URL, so `?since=DATE` starts a new one every day. Another query may
also select other things that have the same IDs. A new connector therefore omits only the records that its topic
already has. An item that has changed replaces the earlier one in a table. In any other topic it would count twice, so a
command that differs from an earlier one only in its query stops.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.client.declarations.descriptions import declaration_of, describe, descriptions_of
from streamlog.connectors.old_positions import VERSION_FIELD
from streamlog.connectors.running.committed_records import read_records
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.positions import stored_positions
from streamlog.connectors.running.replaced_rows import has_row_keys
from streamlog.connectors.running.row_descriptions import described_rows
from streamlog.connectors.servers.http_pages import without_period
from streamlog.connectors.servers.seen_items import SeenItems, digest
from streamlog.errors import ConnectorError, SerializationError
from streamlog.files.json_paths import json_at, scalar, summary
from streamlog.record import Record
from streamlog.values.descriptions import REPEATED, Description

LIST: Final = "list"
"""The field of a position that has a digest of the URL without its period."""
ENDPOINT: Final = "endpoint"
"""The field of a position that has a digest of the URL without its query."""
_VERSIONS: Final = re.compile("updat|modif|chang|edit|version|revision|etag|status", re.IGNORECASE)
"""The names of fields that can only be meant as the version of an item."""


class ItemIds:
    """The state of one run of a source."""

    def __init__(
        self, paths: list[str], seen: SeenItems, destination: Destination | None, is_feed: bool
    ) -> None:
        """Create the state. `is_feed` is true for a source with a cursor, whose pages may have successive versions."""
        self._paths = paths
        self._seen = seen
        self._destination = destination
        self._is_feed = is_feed
        self._has_versions = all(map(_VERSIONS.search, paths[1:]))
        self._found_paths: set[str] = set()
        self._rows: Description | None = None
        self._was_table = False
        self._has_repeats = False
        """Whether the first field has turned out not to identify an item."""
        self._listed: dict[str, str] = {}
        """The version of each key that was listed since the last call of `reverted`."""
        self._earlier: dict[str, tuple[str, Record]] = {}
        """Those versions that were written before, but are not the latest of their key."""
        self.in_topic: dict[bytes, list[str]] = {}
        """The digests of each key's values in the topic, after `read_topic`."""
        self._compares_values = True
        self._ids_of_other_queries: set[tuple[bytes, str]] | None = None
        """The key and the further ID fields of each record in the topic, if an item with these would count twice."""

    def open_topic(self, url: str, state: dict[str, Any], has_generated_name: bool) -> None:
        """Describe the topic, and read it if it may have items that this connector has not seen."""
        assert self._destination is not None
        cluster, topic, name = self._destination.cluster, self._destination.topic, self._destination.connector
        address, is_open_ended = without_period(url)
        state[LIST] = digest(address.encode())
        is_dated = has_generated_name and address != url
        state[ENDPOINT] = digest(url.partition("?")[0].encode())
        positions = [
            position
            for (writer, written), position in stored_positions(cluster).items()
            if written == topic and writer != name
        ]
        others = {position.get(LIST) for position in positions}
        if (self._paths[1:] or (is_dated and is_open_ended)) and not declaration_of(cluster, topic):
            self._rows = self._described((state[LIST], "items"))
            # The same list without a period.
            if others == {state[LIST]} and not descriptions_of(cluster, topic):
                describe(cluster, topic, replace(self._rows, source=name))
        self._destination.describe(topic, self._rows)
        addresses = others | {position.get(ENDPOINT) for position in positions}
        if (
            has_generated_name
            and addresses & {state[LIST], state[ENDPOINT]}
            and not has_row_keys(cluster, topic)
        ):
            self._ids_of_other_queries = set()
        if others and (is_dated or self._ids_of_other_queries is not None or VERSION_FIELD not in state):
            self.read_topic(is_own=False)

    def has_all_records(self) -> bool:
        """Return whether the topic shows every item that was written."""
        if self._destination is None or self._destination.is_transformed or not self._paths:
            return False
        return not any(
            part.log_start_offset for part in self._destination.cluster.topic(self._destination.topic)
        )

    def read_topic(self, is_own: bool) -> None:
        """Omit the topic's records until the poll ends. With `is_own`, an equal ID of one field is enough for that."""
        assert self._destination is not None
        cluster, topic = self._destination.cluster, self._destination.topic
        self._compares_values = not is_own or len(self._paths) > 1
        for partition in cluster.topic(topic):
            for record in read_records(cluster, partition.topic_partition):
                self.in_topic.setdefault(record.key, []).append(digest(record.value or b""))
                if self._ids_of_other_queries is not None:
                    self._ids_of_other_queries.add(self._id_of(record))
        if has_row_keys(cluster, topic):
            self.in_topic = {key: digests[-1:] for key, digests in self.in_topic.items()}

    def _described(self, location: tuple[str, str]) -> Description:
        """Return the description of the items. A topic that is already no table stays so if the fields are unclear."""
        assert self._destination is not None
        cluster, topic, name = self._destination.cluster, self._destination.topic, self._destination.connector
        rows = described_rows({self._paths[0]: None}, is_object=False, is_unique=True, location=location)
        if "." in self._paths[0]:  # no column has the key
            rows = replace(rows, key_columns=(), key=None)
        has_records = any(cluster.topic(topic).read())
        for own in descriptions_of(cluster, topic):
            if own.source == name or own.location == location:
                self._was_table, self._has_repeats = has_records and own.has_versions, own.key_use == REPEATED
                return replace(rows, kind=own.kind, has_versions=own.has_versions, key_use=own.key_use)
        return (
            replace(rows, kind=None, has_versions=False) if has_records and not self._has_versions else rows
        )

    def records(self, items: list[msgspec.Raw]) -> list[Record]:
        """Return records for the items of a page that have not been seen, and remember them."""
        for path in self._paths[1:] if items else ():
            if path not in self._found_paths and all(json_at(item, path) is None for item in items):
                raise ConnectorError(f"no item has the part {path!r} of the ID, as in {summary(items[0])}")
            self._found_paths.add(path)
        records = []
        on_page: set[str] = set()
        for item in items:
            values = [json_at(item, path) for path in self._paths]
            key = scalar(values[0])
            if key is None:
                raise ConnectorError(f"an item has no ID: there is no {self._paths[0]!r} in {summary(item)}")
            record, version = Record(key=str(key).encode(), value=bytes(item)), digest_of(values)
            if self._is_new_version(record, version, on_page) if values[1:] else self._seen.add(version):
                records.append(record)
        records = [record for record in records if not self._is_in_topic(record)]
        self._check_not_edited(records)
        return records

    def _id_of(self, record: Record) -> tuple[bytes, str]:
        item = msgspec.Raw(record.value or b"")
        return record.key, digest_of(json_at(item, path) for path in self._paths[1:])

    def _check_not_edited(self, records: list[Record]) -> None:
        """Raise if the topic has another version of an item, which the new one would not replace."""
        for record in records if self._ids_of_other_queries else ():
            if self._id_of(self._as_stored(record)) in (self._ids_of_other_queries or ()):
                assert self._destination is not None
                topic = self._destination.topic
                step = f"`streamlog topics alter {topic} --config cleanup.policy=compact`"
                if declaration_of(self._destination.cluster, topic):
                    step = "table=True in its declaration"
                raise ConnectorError(
                    f"the item {record.key.decode()!r} differs from the one that a command with other query parameters "
                    f"has copied to topic {topic!r}, so it would count twice. To replace it, make the topic a table "
                    f"with {step}. To keep both, add --append"
                )

    def _is_new_version(self, record: Record, version: str, on_page: set[str]) -> bool:
        key = digest(record.key)
        entry, latest = f"{key}:{version}", self._seen.latest(key)
        is_first = key not in self._listed
        if self._listed.setdefault(key, entry) != entry:
            self._earlier.pop(key, None)
            # An item that is edited during a poll can appear on two pages.
            if not self._has_versions or (key in on_page and not self._is_feed):
                self._note_repeats()
        on_page.add(key)
        if version in self._seen:  # a position without keys
            is_new = self._seen.add(version)
            if latest is None:
                self._seen.add(entry)
        else:
            is_new = self._seen.add(entry)
        if is_first and not is_new and latest not in (None, entry):
            self._earlier[key] = entry, record
        return is_new

    def _note_repeats(self) -> None:
        """Stop describing a table. The records of a former table may be versions, so SQL still checks them."""
        if not self._has_repeats and self._destination is not None and self._rows is not None:
            rows = replace(self._rows, kind=None, has_versions=self._was_table, key_use=REPEATED)
            self._destination.describe(self._destination.topic, rows)
        self._has_repeats = True

    def reverted(self) -> list[Record]:
        """Return the items that have changed back to an earlier version. Only a complete list can show that."""
        earlier = [] if self._has_repeats else list(self._earlier.values())
        self._listed, self._earlier = {}, {}
        self._seen.renew([entry for entry, _ in earlier])
        return [record for _, record in earlier if not self._is_in_topic(record)]

    def _is_in_topic(self, record: Record) -> bool:
        if not self.in_topic:
            return False
        record = self._as_stored(record)
        digests = self.in_topic.get(record.key, ())
        return digest(record.value) in digests if self._compares_values else bool(digests)

    def _as_stored(self, record: Record) -> Record:
        """Return a record in the form of the topic's declaration."""
        assert self._destination is not None
        if declared := self._destination.declared_rows(self._destination.topic):
            with suppress(SerializationError):  # the error policy decides when the record is written
                return declared.convert(record, False)
        return record


def digest_of(values: Iterable[msgspec.Raw | None]) -> str:
    """Return the digest of the fields of an ID."""
    return digest(b"\n".join(b"" if value is None else bytes(value) for value in values))
