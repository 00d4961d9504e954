"""Store and read the descriptions of topics. `values.descriptions` defines them, and the rules that merge them.

The topic of `flow_registry` has these records for each topic ID and distinct description:

    topic:NAME:ID:DIGEST           its outline as JSON, which is all that earlier releases read and write
    topic:NAME:ID:DIGEST:DIGEST    an array with the accepted types of its keys and values, which they skip
    topic:NAME:ID:output:DIGEST    the `values.output_types` of one application, which they skip too
    topic:NAME:ID:tables           the `files.source_tables` of a database source, which they also skip

Several classes can have one outline. Their accepted types count only while that outline is stored.

Writers only add records, and readers merge them, so concurrent writers lose nothing. A topic that is created again
has a new ID, and so no description.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.client.services.flow_values import current_values
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import (
    AuthorizationError,
    DiskFullError,
    PolicyViolationError,
    ReadOnlyError,
    StoreFullError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from streamlog.files.source_tables import SourceTable
from streamlog.values.accepted_types import Accepted
from streamlog.values.descriptions import Description, contradiction, merged
from streamlog.values.output_types import OutputTypes, common_types
from streamlog.values.stored_defaults import with_stored_defaults

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients

TIMEOUT_MS: Final = 30_000
_OUTPUT: Final = b"output:"
_TABLES: Final = b"tables"


class _Details(msgspec.Struct, array_like=True):
    """The accepted types of a description."""

    key: tuple[Accepted, ...]
    value: tuple[Accepted, ...]

    def added_to(self, outline: Description) -> Description:
        return msgspec.structs.replace(
            outline,
            key=outline.key and msgspec.structs.replace(outline.key, accepted=self.key),
            value=outline.value and msgspec.structs.replace(outline.value, accepted=self.value),
        )


def _digest(data: bytes) -> bytes:
    return sha256(data).hexdigest()[:16].encode()


class _Stored:
    """The descriptions that one topic has now."""

    def __init__(self, cluster: ClusterClients, topic: str, *, warns: bool = True) -> None:
        self._cluster = cluster
        self._topic = topic
        self._warns = warns
        self.by_key: dict[bytes, Description] = {}
        """The outlines of the descriptions, oldest first."""
        self._details: dict[bytes, _Details] = {}
        self.outputs: dict[bytes, OutputTypes] = {}
        """The types of each application, by the digest of its name."""
        self.tables: list[SourceTable] = []
        self._outdated: list[bytes] = []
        """The keys that belong to deleted topics of the same name."""
        self._prefix = f"topic:{topic}:{backend_of(cluster).topic(topic).topic_id}:".encode()
        of_name = f"topic:{topic}:".encode()
        for key, value in self._records().items():
            if key and value and key.startswith(self._prefix):
                with suppress(msgspec.DecodeError):
                    if key.startswith(self._prefix + _OUTPUT):
                        self.outputs[key.rpartition(b":")[2]] = msgspec.json.decode(value, type=OutputTypes)
                    elif key == self._prefix + _TABLES:
                        self.tables = msgspec.json.decode(value, type=list[SourceTable])
                    elif value.startswith(b"["):
                        self._details[key] = msgspec.json.decode(value, type=_Details)
                    else:
                        self.by_key[key] = msgspec.json.decode(value, type=Description)
            elif key and value and key.startswith(of_name):
                self._outdated.append(key)

    def _records(self) -> dict[bytes | None, bytes | None]:
        try:
            return current_values(self._cluster, f"topic:{self._topic}".encode())
        except UnknownTopicOrPartitionError:
            return {}
        except AuthorizationError as error:
            self._warn("read", error)
            return {}

    def key_of(self, description: Description) -> bytes:
        return self._prefix + _digest(msgspec.json.encode(description.outline()))

    def records_of(self, description: Description) -> dict[bytes, bytes]:
        """Return the records of a description. The outline is last, so that no reader finds it alone."""
        key = self.key_of(description)
        sides = (description.key, description.value)
        accepted = [side.accepted if side else () for side in sides]
        details = msgspec.json.encode(_Details(*accepted))
        records = {b"%s:%s" % (key, _digest(details)): details} if any(accepted) else {}
        return records | {key: msgspec.json.encode(description.outline())}

    def has(self, description: Description) -> bool:
        return self.records_of(description).keys() <= {*self.by_key, *self._details}

    def descriptions(self) -> list[Description]:
        """Return the descriptions with their accepted types, oldest first."""
        found = []
        for key, outline in self.by_key.items():
            own = [
                details.added_to(outline) for name, details in self._details.items() if name.startswith(key)
            ]
            found += own or [outline]
        return found

    def declarations_before(self, declaration: Description) -> list[Description]:
        """Return the outlines that were declared before this one, or all of them if it is not stored."""
        declaration = declaration.outline()
        declarations = [description for description in self.by_key.values() if description.is_declared]
        return (
            declarations[: declarations.index(declaration)] if declaration in declarations else declarations
        )

    def write(self, added: Iterable[Description], removed: Iterable[bytes] = ()) -> bool:
        """Remove keys, except those of `added`, and store what is new. Return whether anything was written."""
        wanted = {key: value for description in added for key, value in self.records_of(description).items()}
        present = [*self.by_key, *self._details]
        prefixes = tuple(removed)
        changes: dict[bytes, bytes | None] = {
            key: None for key in present if key.startswith(prefixes) and key not in wanted
        }
        changes |= {key: value for key, value in wanted.items() if key not in present}
        return self._store(changes)

    def write_outputs(self, outputs: dict[bytes, OutputTypes]) -> None:
        """Store the types of some applications, if they have changed."""
        self._store(
            {
                self._prefix + _OUTPUT + writer: msgspec.json.encode(types)
                for writer, types in outputs.items()
                if types != self.outputs.get(writer, OutputTypes())
            }
        )

    def write_tables(self, tables: list[SourceTable]) -> None:
        """Store the tables of a source, if they have changed."""
        if tables != self.tables:
            self._store({self._prefix + _TABLES: msgspec.json.encode(tables) if tables else None})

    def _store(self, changes: dict[bytes, bytes | None]) -> bool:
        if not changes:
            return False
        try:
            write_values(self._cluster, dict.fromkeys(self._outdated) | changes, TIMEOUT_MS)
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
    return _Stored(cluster, topic, warns=warns).descriptions()


def declarations_of(cluster: ClusterClients, topic: str) -> list[Description]:
    """Return each declaration of a topic, oldest first. A topic that does not exist has none."""
    try:
        return [
            description
            for description in _Stored(cluster, topic, warns=False).descriptions()
            if description.is_declared
        ]
    except (UnknownTopicOrPartitionError, AuthorizationError):
        return []


def description_of(cluster: ClusterClients, topic: str, *, waits: bool = True) -> Description | None:
    """Return what a topic holds, or None if it does not exist or no writer has described it.

    This creates nothing. Unless `waits` is true, it also returns None while the descriptions have no leader.
    """
    try:
        if not waits and cluster.topic(FLOW_TOPIC)[0].leader is None:
            return None
        descriptions = descriptions_of(cluster, topic)
    except (UnknownTopicOrPartitionError, AuthorizationError):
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
    own = [key for key, earlier in stored.by_key.items() if earlier.source == description.source != ""]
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
        stored = _Stored(cluster, topic, warns=False).by_key.values()
        is_needed = bool(stored) and not any(earlier.is_declared for earlier in stored)
    if is_needed:
        describe(cluster, topic, description, replaces_own=True)


def store_output_types(cluster: ClusterClients, topic: str, application: str, types: OutputTypes) -> None:
    """Store the types that an application writes to an existing topic, in place of its earlier ones."""
    _Stored(cluster, topic, warns=False).write_outputs({_digest(application.encode()): types})


def output_types_of(cluster: ClusterClients, topic: str) -> OutputTypes:
    """Return the types that applications write to a topic."""
    try:
        return common_types(list(_Stored(cluster, topic, warns=False).outputs.values()))
    except (UnknownTopicOrPartitionError, AuthorizationError):
        return OutputTypes()


def store_source_tables(cluster: ClusterClients, topic: str, tables: list[SourceTable]) -> None:
    """Store the database tables that an existing topic copies, in place of the earlier ones."""
    _Stored(cluster, topic, warns=False).write_tables(tables)


def source_tables_of(cluster: ClusterClients, topic: str) -> list[SourceTable]:
    """Return the database tables that a topic copies, unless it has a class or the records of another source."""
    try:
        stored = _Stored(cluster, topic, warns=False)
    except (UnknownTopicOrPartitionError, AuthorizationError):
        return []
    descriptions = stored.by_key.values()
    has_class = any(description.columns for description in descriptions)
    has_one_source = sum(bool(description.source) for description in descriptions) == 1
    return stored.tables if has_one_source and not has_class else []


class Declared(NamedTuple):
    """The place of a declaration among the others of its topic."""

    own: Description
    """The declaration as it is stored."""
    merged: Description
    earlier: Sequence[Description] = ()
    """The declarations that were stored before it."""
    is_new: bool = False
    """Whether it has just been added to them."""
    is_upgrade: bool = False
    """Whether only its outline was stored, by an earlier release."""


def declare(cluster: ClusterClients, topic: str, declaration: Description, *, replace: bool) -> Declared:
    """Store the description of `declare_topic`.

    Raises:
        TopicAlreadyExistsError: It contradicts an earlier one.
    """
    stored = _Stored(cluster, topic)
    if replace:
        stored.write([declaration], stored.by_key)
        return Declared(declaration, declaration)
    known = [other for other in stored.descriptions() if other.is_declared]
    declaration = _with_defaults_of(known, declaration)
    is_new = not stored.has(declaration)
    is_upgrade = is_new and declaration.outline() in known
    _check(stored, topic, declaration)
    if stored.write([declaration]):
        # Another process may have declared the topic meanwhile. The order of the log decides between them.
        stored = _Stored(cluster, topic)
        _check(stored, topic, declaration)
    outlines = [other for other in stored.by_key.values() if other.is_declared]
    # A class that has changed may have the outline of any earlier one.
    before = outlines if is_new and not is_upgrade else stored.declarations_before(declaration)
    earlier = [other for other in known if other.outline() in before]
    return Declared(declaration, merged([*outlines, declaration.outline()]), earlier, is_new, is_upgrade)


def _with_defaults_of(known: Sequence[Description], declaration: Description) -> Description:
    """Give a declaration the stored defaults of its own class, or else those of the newest one."""
    same = [other for other in known if other.outline() == declaration.outline()]
    if not known or declaration in same:
        return declaration
    stored = (same or known)[-1]
    return msgspec.structs.replace(
        declaration,
        key=with_stored_defaults(declaration.key, stored.key),
        value=with_stored_defaults(declaration.value, stored.value),
    )


def _check(stored: _Stored, topic: str, declaration: Description) -> None:
    """Withdraw and reject a declaration if it contradicts an earlier one."""
    for earlier in stored.declarations_before(declaration):
        if difference := contradiction(earlier, declaration):
            stored.write([], {stored.key_of(declaration)} & stored.by_key.keys())
            raise TopicAlreadyExistsError(
                f"topic {topic!r} was declared with {difference}; use another topic, or pass replace=True to "
                "store the new description, which leaves the existing records as they are",
                topic=topic,
            )


def copy_description(source: ClusterClients, topic: str, target: ClusterClients, target_topic: str) -> None:
    """Give the copy of a topic the descriptions of the original, in place of declarations that contradict them."""
    original = _Stored(source, topic)
    descriptions = original.descriptions()
    if not descriptions and not original.outputs:
        return
    stored = _Stored(target, target_topic)
    stored.write_outputs(original.outputs)
    stored.write_tables(original.tables)
    replaced = [
        key
        for key, old in stored.by_key.items()
        for new in descriptions
        if (old.is_declared and new.is_declared and contradiction(old, new)) or old.source == new.source != ""
    ]
    stored.write(descriptions, replaced)


def description_keys(cluster: ClusterClients) -> dict[str, set[bytes]]:
    """Return the keys and value digests of each described topic, which change whenever its description does."""
    keys: dict[str, set[bytes]] = {}
    for key, value in latest_values(cluster).items():
        if key and value and key.startswith(b"topic:"):
            keys.setdefault(key.split(b":")[1].decode(), set()).add(b"%s:%s" % (key, _digest(value)))
    return keys
