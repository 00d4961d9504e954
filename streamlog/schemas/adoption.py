"""Register the schemas of data that is copied to another topic, so that it has the same meaning there.

An id is valid only in its context, and so is a reference. An id does not give a schema's age either, because
another subject may have had the schema first. The order of versions comes from a subject that has them.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import cmp_to_key
from typing import Any

from streamlog import pitfalls
from streamlog.errors.schemas import (
    IncompatibleSchemaError,
    SchemaNotFoundError,
    SchemaRegistryError,
    is_denied,
)
from streamlog.schemas import frames
from streamlog.schemas.registry import GRANT_ACCESS, Registry, check_rules, if_available
lazy from streamlog.client.schema_registry import RegisteredSchema
lazy from streamlog.client.serde import SchemaSerde


class Adoption:
    """Adds the schemas of copied keys or values to the subject of one output."""

    def __init__(self, registry: Registry, serde: SchemaSerde[Any], origin: str, subject: str) -> None:
        """`serde` reads the data, `origin` is the subject of its input, and `subject` is that of the output."""
        self._source, self._target = registry.for_subject(origin), registry.for_subject(subject)
        self._serde, self._origin, self._subject = serde, origin, subject
        self._adopted: set[bytes] = set()
        self._replacements: dict[bytes, bytes] = {}
        self._contents: dict[tuple[str, str, int], object] = {}

    def adopt(self, column: Sequence[bytes | None]) -> dict[bytes, bytes]:
        """Register the schemas of a column. Return the new frame for each id that differs in the output."""
        used = {frames.frame_of(data) for data in column if data}
        found, age = self._source.decoder.schemas(sorted(used - self._adopted)), cmp_to_key(self._compare)
        for frame, schema in sorted(found.items(), key=lambda item: age(item[1])):
            added = self._add_if_permitted(schema)
            if self._source is not self._target and len(frame) == frames.ID_BYTES:
                self._replacements[frame] = frames.id_frame((added or self._in_target_context(schema)).id)
            self._adopted.add(frame)
        return self._replacements

    def _add_if_permitted(self, schema: RegisteredSchema) -> RegisteredSchema | None:
        """Add a schema. A serde that names another subject, or registers nothing, needs no access to this one."""
        try:
            return self._add(schema)
        except SchemaRegistryError as error:
            needs_access = self._serde.auto_register and self._serde.subject in (None, self._subject)
            if needs_access or not is_denied(error):
                raise
            message = f"the schema {schema.id} is not added to it, or checked against it: {error}"
            pitfalls.warn(
                "description-unavailable", f"subject {self._subject!r}", message, count=0, remedy=GRANT_ACCESS
            )
            return None

    def _add(self, schema: RegisteredSchema) -> RegisteredSchema | None:
        """Make a schema a version of the output's subject. Return None if it should not become one."""
        latest = self._target.latest(self._subject)
        check_rules(latest, schema.rules)
        if not self._serde.auto_register or (latest and self._is_superseded(schema, latest)):
            return None
        try:
            return self._register(self._subject, schema)
        except IncompatibleSchemaError:
            if latest is None or not self._is_other_event_type(schema, latest):
                raise
        pitfalls.warn(
            "mixed-event-types",
            f"subject {self._subject!r}",
            f"records with the schema {schema.id} are copied, but the subject has another event type, so "
            "SELECT * and Arrow omit their fields",
            count=0,
        )
        return None

    def _register(self, subject: str, schema: RegisteredSchema) -> RegisteredSchema:
        added = self._target.register_copy(
            subject, schema.schema, schema.type, self._target.references(schema)
        )
        check_rules(added, schema.rules)
        return added

    def _in_target_context(self, schema: RegisteredSchema) -> RegisteredSchema:
        """Give a schema an id in the output's context, without adding a version to the output's subject."""
        target = self._target
        try:
            return target.lookup(self._subject, schema.schema, schema.type, target.references(schema))
        except SchemaNotFoundError as error:
            if not self._serde.auto_register:
                raise SchemaNotFoundError(
                    f"{error}, and the id {schema.id} is valid only in the context {schema.context}; register "
                    f"the schema under {self._subject} first, or remove auto_register=False",
                    error_code=error.error_code,
                ) from None
        return self._register(f"{self._subject}{schema.context}.{schema.id}", schema)

    def _is_superseded(self, schema: RegisteredSchema, latest: RegisteredSchema) -> bool:
        """Return whether the subject's latest version is newer than a schema, and can read its data.

        Partitions are read at different speeds. Registering the older schema now would make it the latest.
        """
        if latest.type != schema.type or self._compare(schema, latest) > 0:
            return False
        decoder = self._source.decoder
        return not decoder.parsed(latest).problems(decoder.parsed(schema))

    def _is_other_event_type(self, schema: RegisteredSchema, latest: RegisteredSchema) -> bool:
        """Return whether two schemas have subjects of their own, as under the record name strategies."""
        if self._serde.subject:
            return self._serde.subject != self._subject
        own, other = (
            {subject for subject in self._subjects(compared) if not subject.endswith(("-key", "-value"))}
            for compared in (schema, latest)
        )
        return bool(own and other) and own.isdisjoint(other)

    def _compare(self, schema: RegisteredSchema, other: RegisteredSchema) -> int:
        """Return a positive number if `schema` is the newer one. Ids decide only if no subject has both."""
        if (schema.context, schema.id) == (other.context, other.id):
            return 0
        for subject in dict.fromkeys([self._origin, *self._subjects(schema)]):
            history = self._history(schema.context, subject)
            with suppress(KeyError):
                return history[_content(schema)] - history[_content(other)]
        return schema.id - other.id if schema.context == other.context else 1

    def _subjects(self, schema: RegisteredSchema) -> list[str]:
        return if_available(lambda: self._source.in_context(schema.context).subjects_of(schema.id))

    def _history(self, context: str, subject: str) -> dict[object, int]:
        """Return the version number of each schema of a subject, by content."""
        registry = self._source.in_context(context)

        def entry(version: int) -> tuple[object, int]:
            if (key := (context, subject, version)) not in self._contents:
                self._contents[key] = _content(registry.get(subject, version, deleted=True))
            return self._contents[key], version

        return dict(if_available(lambda: list(map(entry, registry.versions(subject, deleted=True)))))


def _content(schema: RegisteredSchema) -> object:
    """Return what identifies a schema among the versions of a subject, and is the same in every context."""
    return (
        schema.type,
        schema.schema,
        tuple((reference.name, reference.version) for reference in schema.references),
    )
