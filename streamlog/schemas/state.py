"""The contents of the embedded registry, as a fold over the records of `_schemas`. There is no I/O here.

The records are those of Confluent's registry, so either one can read a copy of the other's topic:

    key                                                       value
    {"keytype":"SCHEMA","subject":"s","version":1,"magic":1}  {"subject":"s","version":1,"id":7,"schema":...}
    {"keytype":"DELETE_SUBJECT","subject":"s","magic":0}      {"subject":"s","version":1}
    {"keytype":"CONFIG","subject":"s","magic":0}              {"compatibilityLevel":"FULL"}
    {"keytype":"MODE","subject":null,"magic":0}               {"mode":"READONLY"}
    {"keytype":"NOOP","magic":0}                              {"maxId":7}

Confluent's registry ignores the value of NOOP. Here it accompanies every tombstone, so that an id is not reused
after compaction, and so that a reader can tell when it may have missed one.
"""

from hashlib import md5
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from streamlog.client.schema_registry import RegisteredSchema, SchemaReference
from streamlog.schemas.documents import DEFAULT_CONTEXT, SchemaDocument, context_of
from streamlog.schemas.formats.parsing import identity_of
from streamlog.schemas.frames import guid_text

type Identity = tuple[str, str, tuple[SchemaReference, ...]]
"""The type, normalized text and references of a schema."""
COUNTER_KEY: Final = b'{"keytype":"NOOP","magic":0}'
_LEVEL: Final = "compatibilityLevel"


class Change(NamedTuple):
    """A record to write to `_schemas`."""

    key: bytes
    value: bytes | None


class _Key(msgspec.Struct):
    keytype: str
    subject: str | None = None
    version: int = 0


class _Setting(msgspec.Struct, rename="camel"):
    compatibility_level: str | None = None
    mode: str | None = None
    version: int = 0
    max_id: int = 0


_decode_key: Final = msgspec.json.Decoder(_Key).decode
_decode_schema: Final = msgspec.json.Decoder(SchemaDocument).decode
_decode_setting: Final = msgspec.json.Decoder(_Setting).decode


def guid_of(text: str, references: tuple[SchemaReference, ...]) -> str:
    """Derive a schema's GUID from its content."""
    digest = md5(text.encode(), usedforsecurity=False)
    for name, subject, version in references:
        digest.update(name.encode() + subject.encode() + version.to_bytes(4, "big", signed=True))
    return guid_text(digest.digest())


class State:
    """The subjects, schemas and settings that some records result in.

    Attributes:
        subjects: The versions of each subject, including soft-deleted ones.
        uses: For each id, the versions that have it.
        ids: The id of each GUID.
        levels: The compatibility levels by subject, where None is the default.
        modes: The modes, likewise.
        id_max: The highest id that has ever been used.
    """

    def __init__(self) -> None:
        self.subjects: dict[str, dict[int, RegisteredSchema]] = {}
        self.uses: dict[int, dict[tuple[str, int], RegisteredSchema]] = {}
        self.ids: dict[str | None, int] = {}
        self.levels: dict[str | None, str] = {}
        self.modes: dict[str | None, str] = {}
        self.id_max = 0
        self._by_identity: dict[Identity, list[int]] = {}
        self._unindexed: list[int] = []
        """The ids that `_by_identity` lacks. Only a registration needs it, so a reader never parses schemas."""

    def apply(self, key_data: bytes, data: bytes | None) -> None:
        """Apply one record. Raise ValueError, without any change, if it is malformed."""
        try:
            key = _decode_key(key_data)
            if key.keytype == "SCHEMA" and key.subject is not None:
                self._put(key.subject, key.version, None if data is None else _decode_schema(data))
            elif key.keytype in ("CONFIG", "MODE", "DELETE_SUBJECT", "CLEAR_SUBJECT", "NOOP"):
                self._set(key, None if data is None else _decode_setting(data))
        except (msgspec.MsgspecError, OverflowError) as error:
            raise ValueError(str(error)) from None

    def _put(self, subject: str, version: int, value: SchemaDocument | None) -> None:
        new = None
        if value is not None:
            if value.id is None:
                raise ValueError("the schema has no id")
            new = value.registered(value.id, context_of(subject), subject, version)
            if new.guid is None:
                new = replace(new, guid=guid_of(new.schema, new.references))
        self._remove(subject, version)
        if new is not None:
            self._add(subject, version, new)

    def _add(self, subject: str, version: int, schema: RegisteredSchema) -> None:
        if schema.id not in self.uses:
            self._unindexed.append(schema.id)
        self.subjects.setdefault(subject, {})[version] = schema
        self.uses.setdefault(schema.id, {})[subject, version] = schema
        self.ids[schema.guid] = schema.id
        self.id_max = max(self.id_max, schema.id)

    def _remove(self, subject: str, version: int) -> None:
        old = self.subjects.get(subject, {}).pop(version, None)
        if old is None:
            return
        if not self.subjects[subject]:
            del self.subjects[subject]
        del self.uses[old.id][subject, version]
        if not self.uses[old.id]:
            del self.uses[old.id]

    def _set(self, key: _Key, value: _Setting | None) -> None:
        if key.keytype in ("CONFIG", "MODE"):
            settings = self.modes if key.keytype == "MODE" else self.levels
            settings.pop(key.subject, None)
            if value is not None and (setting := value.mode or value.compatibility_level):
                settings[key.subject] = setting
        elif value is not None and key.keytype == "NOOP":
            self.id_max = max(self.id_max, value.max_id)
        elif value is not None and key.subject is not None:
            for version, schema in list(self.subjects.get(key.subject, {}).items()):
                if key.keytype == "DELETE_SUBJECT" and version <= value.version:
                    self._add(key.subject, version, replace(schema, deleted=True))
                elif key.keytype == "CLEAR_SUBJECT" and schema.deleted:
                    self._remove(key.subject, version)

    def by_id(self, id: int | str) -> RegisteredSchema | None:
        """Return the schema with an id or GUID, without a subject and version, or None."""
        uses = self.uses.get(self.ids.get(id.lower(), -1) if isinstance(id, str) else id)
        if not uses:
            return None
        # In the topic of Confluent's registry, each context numbers its schemas from 1.
        meant = (
            schema
            for schema in uses.values()
            if (schema.guid == id.lower() if isinstance(id, str) else schema.context == DEFAULT_CONTEXT)
        )
        return replace(next(meant, next(iter(uses.values()))), subject=None, version=None, deleted=False)

    def ids_of(self, identity: Identity) -> list[int]:
        """Return the ids of a schema. Only an import can give it more than one."""
        while self._unindexed:
            if (schema := self.by_id(self._unindexed[-1])) is not None:
                key = schema.type, identity_of(schema.type, schema.schema), schema.references
                self._by_identity.setdefault(key, []).append(schema.id)
            self._unindexed.pop()
        found = [self.by_id(id) for id in sorted(set(self._by_identity.get(identity, ())))]
        return [
            schema.id
            for schema in found
            if schema is not None and identity_of(schema.type, schema.schema) == identity[1]
        ]


# -- records ---------------------------------------------------------------------------------------------


def _change(key: dict[str, Any], value: dict[str, Any] | None) -> Change:
    return Change(msgspec.json.encode(key), None if value is None else msgspec.json.encode(value))


def _schema_key(schema: RegisteredSchema) -> dict[str, Any]:
    return {"keytype": "SCHEMA", "subject": schema.subject, "version": schema.version, "magic": 1}


def document_of(schema: RegisteredSchema) -> dict[str, Any]:
    """Return a schema's fields under the names that both the topic and the REST API use."""
    place = {} if schema.subject is None else {"subject": schema.subject, "version": schema.version}
    references = (
        {"references": [reference._asdict() for reference in schema.references]} if schema.references else {}
    )
    return {
        **place,
        "id": schema.id,
        "guid": schema.guid,
        "schemaType": schema.type,
        **references,
        "schema": schema.schema,
    }


def stored(schema: RegisteredSchema) -> Change:
    """Return the record that adds or replaces a version."""
    return _change(_schema_key(schema), {**document_of(schema), "deleted": schema.deleted})


def removed(schemas: list[RegisteredSchema]) -> list[Change]:
    """Return the records that delete versions permanently."""
    return [_change(_schema_key(schema), None) for schema in schemas]


def with_counter(changes: list[Change], id_max: int) -> list[Change]:
    """Add the highest id to the records of a change, if they include a tombstone."""
    if all(value is not None for _, value in changes):
        return changes
    return [counter_set(id_max), *changes]


def counter_set(id_max: int) -> Change:
    """Return the record that marks all ids up to and including `id_max` as used."""
    return Change(COUNTER_KEY, msgspec.json.encode({"maxId": id_max}))


def subject_deleted(subject: str, version: int) -> Change:
    """Return the record that soft-deletes a subject's versions up to and including `version`."""
    key = {"keytype": "DELETE_SUBJECT", "subject": subject, "magic": 0}
    return _change(key, {"subject": subject, "version": version})


def level_set(subject: str | None, level: str | None) -> Change:
    """Return the record that sets or removes a compatibility level."""
    key = {"keytype": "CONFIG", "subject": subject, "magic": 0}
    return _change(key, None if level is None else {"subject": subject, _LEVEL: level})


def mode_set(subject: str | None, mode: str | None) -> Change:
    """Return the record that sets or removes a mode."""
    key = {"keytype": "MODE", "subject": subject, "magic": 0}
    return _change(key, None if mode is None else {"subject": subject, "mode": mode})
