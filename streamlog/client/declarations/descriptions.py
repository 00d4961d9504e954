"""Store and read the descriptions of topics. `values.descriptions` defines them, and the rules that merge them.

The topic of `flow_registry` has these JSON records for each topic ID:

    topic:NAME:ID:DIGEST           each distinct description
    topic:NAME:ID:output:DIGEST    the `values.output_types` of one application
    topic:NAME:ID:tables           the `files.source_tables` of a database source
    topic:NAME:ID:import           the `FirstImport` of a source
    topic:NAME:ID:options          the `option_edits` of its declarations
    topic:NAME:ID:limits           their `stated_retention`
    topic:NAME:ID:recheck:NEW:OLD  the end offsets at which the class OLD was declared again, until NEW is checked

Writers only add records, and readers merge them, so concurrent writers lose nothing. A topic that is created again
has a new ID, and so no description.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import combinations, takewhile
from typing import Final
lazy from hashlib import sha256

import msgspec
from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of
from streamlog.client.services.flow_values import current_values
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import (
    AuthorizationError,
    DiskFullError,
    PolicyViolationError,
    ReadOnlyError,
    StoreFullError,
    StreamlogError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from streamlog.values.descriptions import Description, contradiction, is_same_declaration, merged
from streamlog.values.shapes import ANY
lazy from streamlog.client.reading.log_follower import stable_ranges
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.flow_registry import latest_values, write_values
lazy from streamlog.files.source_tables import SourceTable
lazy from streamlog.values.output_types import OutputTypes, common_types

TIMEOUT_MS: Final = 30_000
_OUTPUT: Final = b"output:"
_TABLES: Final = b"tables"
_OPTIONS: Final = b"options"
_LIMITS: Final = b"limits"
_STRAYS: Final = b"strays"
_IMPORT: Final = b"import"
_RECHECK: Final = b"recheck:"


class FirstImport(msgspec.Struct, frozen=True):
    """The import or snapshot with which a topic began. Its rows existed before they were copied."""

    connector: str
    until_ms: int
    """The time at which the last of its rows so far was written."""
    is_complete: bool = False


def _digest(data: bytes) -> bytes:
    return sha256(data).hexdigest()[:16].encode()


def _decoded(records: dict[bytes, bytes]) -> Iterator[tuple[Description, set[bytes]]]:
    """Yield the descriptions among a topic's records, each with the keys under which it is stored.

    Storage format 4 had the accepted types of each class in an array, under the key of the rest and a further digest.
    """
    for key, value in records.items():
        if key in (_OPTIONS, _LIMITS, _IMPORT) or key.startswith(_RECHECK):
            continue
        arrays = [other for other in records if other.startswith(key + b":")]
        with suppress(msgspec.DecodeError):
            if not arrays:
                yield msgspec.json.decode(value, type=Description), {key}
            for other in arrays:
                joined = msgspec.json.decode(value)
                for side, accepted in zip(("key", "value"), msgspec.json.decode(records[other]), strict=True):
                    joined.get(side, {})["accepted"] = accepted
                yield msgspec.convert(joined, Description), {key, other}


class _Stored:
    """The descriptions that one topic has now.

    Attributes:
        descriptions: Those of all writers, oldest first.
        declarations: Those that come from `declare_topic`.
    """

    def __init__(self, cluster: ClusterClients, topic: str, *, warns: bool = True) -> None:
        self._cluster = cluster
        self._topic = topic
        self._warns = warns
        self._prefix = f"topic:{topic}:{backend_of(cluster).topic(topic).topic_id}:".encode()
        self.values: dict[bytes, bytes] = {}
        """The topic's records, by their keys without the prefix."""
        self._outdated: list[bytes] = []
        """The keys that belong to deleted topics of the same name."""
        for key, value in self._records().items():
            if key and value and key.startswith(self._prefix):
                self.values[key.removeprefix(self._prefix)] = value
            elif key and value and key.count(b":") > 1:
                self._outdated.append(key)
        self._entries = list(_decoded(self.values))
        self.descriptions = [description for description, _ in self._entries]
        self.declarations = [description for description in self.descriptions if description.is_declared]

    @property
    def outputs(self) -> dict[bytes, OutputTypes]:
        """The types of each application, by their keys."""
        return {
            key: msgspec.json.decode(value, type=OutputTypes)
            for key, value in self.values.items()
            if key.startswith(_OUTPUT)
        }

    @property
    def tables(self) -> list[SourceTable]:
        """The tables that a database source copies."""
        return msgspec.json.decode(self.values.get(_TABLES, b"[]"), type=list[SourceTable])

    @property
    def rechecks(self) -> dict[bytes, tuple[Description, Description]]:
        """Each pair of an older and a later class, by the key that requests another check of the later one."""
        classes = [(max(keys), own) for own, keys in self._entries if own.is_declared and not own.repetition]
        return {
            b"%b%b:%b" % (_RECHECK, new_key, old_key): (old, new)
            for (old_key, old), (new_key, new) in combinations(classes, 2)
            if old != new
        }

    def _records(self) -> dict[bytes | None, bytes | None]:
        try:
            return current_values(self._cluster, f"topic:{self._topic}".encode())
        except UnknownTopicOrPartitionError:
            return {}
        except AuthorizationError as error:
            self._warn("read", error)
            return {}

    def write(self, added: Sequence[Description], removed: Sequence[Description] = ()) -> bool:
        """Store the new ones of some descriptions, and then remove others. Return whether anything was written."""
        encoded = [msgspec.json.encode(description) for description in added]
        # Decoding gives them the form of the stored ones, in which a tuple within a default is a list.
        added = [msgspec.json.decode(data, type=Description) for data in encoded]
        changes: dict[bytes, bytes | None] = {
            _digest(data): data
            for description, data in zip(added, encoded, strict=True)
            if description not in self.descriptions
        }
        kept = {key for own, keys in self._entries if own in added or own not in removed for key in keys}
        # The key of an outline sorts before that of its array, so an interruption leaves no partial description.
        unused = sorted({key for _, keys in self._entries for key in keys} - kept - changes.keys())
        return self.store(changes | dict.fromkeys(unused))

    def write_outputs(self, outputs: dict[bytes, OutputTypes]) -> None:
        """Store the types of some applications, if they have changed."""
        self.store(
            {
                key: msgspec.json.encode(types)
                for key, types in outputs.items()
                if types != self.outputs.get(key, OutputTypes())
            }
        )

    def write_tables(self, tables: list[SourceTable]) -> None:
        """Store the tables of a source, if they have changed."""
        if tables != self.tables:
            self.store({_TABLES: msgspec.json.encode(tables) if tables else None})

    def store(self, changes: dict[bytes, bytes | None]) -> bool:
        """Write records, whose keys lack the prefix. Return whether that has succeeded."""
        if not changes:
            return False
        values = {self._prefix + key: value for key, value in changes.items()}
        try:
            write_values(self._cluster, dict.fromkeys(self._outdated) | values, TIMEOUT_MS)
        except ReadOnlyError:  # a reader may share the code that declares the topics
            return False
        except (AuthorizationError, PolicyViolationError) as error:
            self._warn("stored", error)
            return False
        except (DiskFullError, StoreFullError) as error:  # the program may be about to read or delete records
            self._warn("stored", error, "Free some space and start the program again")
            return False
        return True

    def _warn(self, action: str, error: Exception, remedy: str | None = None) -> None:
        if not self._warns:
            return
        message = f"its description cannot be {action}, so SQL and sinks infer what it holds: {error}"
        pitfalls.warn("description-unavailable", f"topic {self._topic!r}", message, count=0, remedy=remedy)


def descriptions_of(cluster: ClusterClients, topic: str, *, warns: bool = True) -> list[Description]:
    """Return the description of each writer of an existing topic, oldest first."""
    return _Stored(cluster, topic, warns=warns).descriptions


def declarations_of(cluster: ClusterClients, topic: str) -> list[Description]:
    """Return each declaration of a topic, oldest first. A topic that does not exist has none."""
    try:
        return _Stored(cluster, topic, warns=False).declarations
    except UnknownTopicOrPartitionError, AuthorizationError:
        return []


def description_of(cluster: ClusterClients, topic: str, *, waits: bool = True) -> Description | None:
    """Return what a topic holds, or None if it does not exist or no writer has described it.

    This creates nothing. Unless `waits` is true, it also returns None while the descriptions have no leader.
    """
    try:
        if not waits and cluster.topic(FLOW_TOPIC)[0].leader is None:
            return None
        descriptions = descriptions_of(cluster, topic)
    except UnknownTopicOrPartitionError, AuthorizationError:
        return None
    return merged(descriptions) if descriptions else None


def declaration_of(cluster: ClusterClients, topic: str) -> Description | None:
    """Return a topic's description if a program has declared it. Clients that handle raw records use only these."""
    description = description_of(cluster, topic, waits=False)
    return description if description is not None and description.is_declared else None


def describe(
    cluster: ClusterClients, topic: str, description: Description, *, replaces_own: bool = False
) -> None:
    """Add a writer's description to an existing topic, before its records. A disagreement is not an error.

    With `replaces_own`, it replaces the earlier descriptions of the same `source`.
    """
    stored = _Stored(cluster, topic)
    own = [earlier for earlier in stored.descriptions if earlier.source == description.source != ""]
    stored.write([description], own if replaces_own else ())


def describe_output(
    cluster: ClusterClients, topic: str, description: Description, *, is_created: bool
) -> None:
    """Describe an output of an application or query, if the topic is new, or else keep its description true.

    The program may have been edited, or the topic may belong to another writer, with whom it then disagrees.
    """
    if is_created:
        is_needed = description.kind is not None or description.value is not None
    else:
        stored = _Stored(cluster, topic, warns=False)
        is_needed = bool(stored.descriptions) and not stored.declarations
    if is_needed:
        describe(cluster, topic, description, replaces_own=True)


def store_output_types(
    cluster: ClusterClients, topic: str, application: str, types: OutputTypes, *, is_start: bool = False
) -> None:
    """Store the types that an application writes to an existing topic, in place of its earlier ones.

    At its start, an unknown type of keys does not replace the one that an earlier run has seen.
    """
    stored, name = _Stored(cluster, topic, warns=False), _OUTPUT + _digest(application.encode())
    if is_start and types.key == ANY and (earlier := stored.outputs.get(name)) and earlier.key_kind:
        types = OutputTypes(earlier.key, types.value, types.has_plain_keys)
    stored.write_outputs({name: types})


def output_types_of(cluster: ClusterClients, topic: str) -> OutputTypes:
    """Return the types that applications write to a topic."""
    try:
        return common_types(list(_Stored(cluster, topic, warns=False).outputs.values()))
    except UnknownTopicOrPartitionError, AuthorizationError:
        return OutputTypes()


def store_source_tables(cluster: ClusterClients, topic: str, tables: list[SourceTable]) -> None:
    """Store the database tables that an existing topic copies, in place of the earlier ones."""
    _Stored(cluster, topic, warns=False).write_tables(tables)


def source_tables_of(cluster: ClusterClients, topic: str) -> list[SourceTable]:
    """Return the database tables that a topic copies, unless it has a class or the records of another source."""
    try:
        stored = _Stored(cluster, topic, warns=False)
    except UnknownTopicOrPartitionError, AuthorizationError:
        return []
    descriptions = stored.descriptions
    has_class = any(description.columns for description in descriptions)
    has_one_source = sum(bool(description.source) for description in descriptions) == 1
    return stored.tables if has_one_source and not has_class else []


def first_import_of(cluster: ClusterClients, topic: str) -> FirstImport | None:
    """Return the import with which an existing topic began, if it began with one."""
    data = _Stored(cluster, topic, warns=False).values.get(_IMPORT)
    return None if data is None else msgspec.json.decode(data, type=FirstImport)


def store_first_import(cluster: ClusterClients, topic: str, first: FirstImport) -> None:
    """Store the result of `first_import_of`."""
    _Stored(cluster, topic, warns=False).store({_IMPORT: msgspec.json.encode(first)})


def stored_option_edits(cluster: ClusterClients, topic: str) -> bytes | None:
    """Return the record of the options that declarations have changed, if there is one."""
    return _Stored(cluster, topic, warns=False).values.get(_OPTIONS)


def store_option_edits(cluster: ClusterClients, topic: str, edits: bytes) -> None:
    """Replace the record of the options that declarations have changed."""
    _Stored(cluster, topic, warns=False).store({_OPTIONS: edits})


def stored_stated_limits(cluster: ClusterClients, topic: str) -> bytes | None:
    """Return the record of the retention limits that declarations have stated, if there is one."""
    return _Stored(cluster, topic, warns=False).values.get(_LIMITS)


def store_stated_limits(cluster: ClusterClients, topic: str, limits: bytes) -> None:
    """Replace the record of the retention limits that declarations have stated."""
    _Stored(cluster, topic, warns=False).store({_LIMITS: limits})


def stored_stray_partitions(cluster: ClusterClients, topic: str) -> list[int] | None:
    """Return the partitions of an event store that have keys of other partitions, or None if that is not known."""
    data = _Stored(cluster, topic, warns=False).values.get(_STRAYS)
    return None if data is None else msgspec.json.decode(data, type=list[int])


def store_stray_partitions(cluster: ClusterClients, topic: str, numbers: list[int]) -> None:
    """Store the result of `stored_stray_partitions`."""
    _Stored(cluster, topic, warns=False).store({_STRAYS: msgspec.json.encode(numbers)})


class Declaration:
    """A call of `declare_topic` among the stored declarations of its topic.

    A class is checked when it is new. It is checked again after an older class has been declared, as in a rollback,
    because that program may have written records that the first check would have rejected.

    Attributes:
        own: Its description.
        earlier: The declarations whose records it has yet to be checked against.
        previous: The declarations whose defaults it must keep for the records that lack a field, oldest first. The
            last is its predecessor, from which it may have renamed a field.
        is_new: Whether it has not been stored before.
        is_first: Whether the topic has had no declaration, so that its records can be anything.
        merged: The combination of all declarations, including this one.

    Raises:
        TopicAlreadyExistsError: It contradicts an earlier declaration.
    """

    def __init__(self, cluster: ClusterClients, topic: str, own: Description, *, replaces: bool) -> None:
        self._cluster = cluster
        self._topic = topic
        self._stored = _Stored(cluster, topic)
        self._known = known = [] if replaces else self._stored.declarations
        own = msgspec.json.decode(msgspec.json.encode(own), type=Description)
        self.own = own = next((other for other in known if is_same_declaration(other, own)), own)
        # A stored class with the same shape may be the same class, which another version of a library has described.
        has_shape = own.value is not None and own.value.shape != ANY
        similar = [other for other in known if has_shape and other.outline() == own.outline()]
        untyped = [other for other in similar if other == own.outline()]
        self._replaced = self._stored.descriptions if replaces else untyped
        self.is_first = not (known or replaces)
        self.is_new = own not in known
        self._rechecks = rechecks = self._stored.rechecks
        values = self._stored.values
        self._due = [
            key for key, (_, new) in rechecks.items() if key in values and (self.is_new or new == own)
        ]
        self._returned_at = [msgspec.json.decode(values[key], type=dict[int, int]) for key in self._due]
        returned = [rechecks[key][0] for key in self._due]
        before = list(takewhile(own.__ne__, known))
        if not self.is_new:
            self.earlier = returned
        elif untyped:
            self.earlier = []
        else:  # a class that ignores extra fields has let those of any earlier one pass
            self.earlier = [
                other for other in similar if _forbids_extra(other) >= _forbids_extra(own)
            ] or known
        start = min(map(before.index, returned), default=-1) if self.earlier else len(before)
        self.previous = before[start:]
        self.merged = merged([*known, own])
        if not replaces:
            self._check(self._stored)

    def recheck_start(self, partition: int) -> int:
        """Return the first offset that an older class may have written since it was declared again."""
        return min((ends.get(partition, 0) for ends in self._returned_at), default=0)

    def store(self) -> None:
        """Store the description. Raise TopicAlreadyExistsError if another process has just contradicted it."""
        own = self.own
        known = self._known
        if own in known and self.merged != merged(known):  # a rollback has restored its defaults
            copy = replace(own, repetition=1 + max(other.repetition for other in known))
            copies = [other for other in known if other.repetition and replace(other, repetition=0) == own]
            self._stored.write([own, copy], [*self._replaced, *copies])
        elif self._stored.write([own], self._replaced) and (self.earlier or self.is_first):
            self._check(_Stored(self._cluster, self._topic))  # the order of the log decides between the two
        self._store_rechecks()

    def _store_rechecks(self) -> None:
        """Note that this class has passed its check, and that the later ones need another. A new class ends them all."""
        changes: dict[bytes, bytes | None] = dict.fromkeys(self._due)
        later = [key for key, (old, _) in self._rechecks.items() if old == self.own and not self.is_new]
        with suppress(StreamlogError):  # a stored class starts without a leader, or the permission to read
            if added := [key for key in later if key not in self._stored.values]:
                spans = stable_ranges(backend_of(self._cluster).topic_views(self._topic)[1])
                ends = {number: span.stop for number, span in spans.items()}
                changes |= dict.fromkeys(added, msgspec.json.encode(ends))
            if changes:
                _Stored(self._cluster, self._topic, warns=False).store(changes)

    def _check(self, stored: _Stored) -> None:
        """Withdraw and reject the declaration if it contradicts one that was stored before it."""
        for earlier in takewhile(self.own.__ne__, stored.declarations):
            if difference := contradiction(earlier, self.own):
                stored.write([], [self.own])
                raise TopicAlreadyExistsError(
                    f"topic {self._topic!r} was declared with {difference}; use another topic, or pass "
                    "replace=True to store the new description, which leaves the existing records as they are",
                    topic=self._topic,
                )


def _forbids_extra(description: Description) -> bool:
    return description.value is not None and any(own.forbids_extra for own in description.value.types)


def copy_description(source: ClusterClients, topic: str, target: ClusterClients, target_topic: str) -> None:
    """Give the copy of a topic the descriptions of the original, in place of declarations that contradict them."""
    original = _Stored(source, topic)
    descriptions = original.descriptions
    if not descriptions and not original.outputs:
        return
    stored = _Stored(target, target_topic)
    stored.write_outputs(original.outputs)
    stored.write_tables(original.tables)
    if (first := original.values.get(_IMPORT)) != stored.values.get(_IMPORT) and first:
        stored.store({_IMPORT: first})
    replaced = [
        old
        for old in stored.descriptions
        for new in descriptions
        if (old.is_declared and new.is_declared and contradiction(old, new))
        or old.source == new.source != ""
        or old.repetition
    ]
    stored.write(descriptions, replaced)


def description_keys(cluster: ClusterClients) -> dict[str, set[bytes]]:
    """Return the keys and value digests of each described topic, which change whenever its description does."""
    keys: dict[str, set[bytes]] = {}
    for key, value in latest_values(cluster).items():
        if key and value and key.startswith(b"topic:"):
            keys.setdefault(key.split(b":")[1].decode(), set()).add(b"%s:%s" % (key, _digest(value)))
    return keys
