"""The base class of the embedded and the remote registry, which converts records for both."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import Any, Final, cast

import msgspec
from msgspec.structs import replace

from streamlog.client.schema_registry import (
    Compatibility,
    Decoded,
    References,
    RegisteredSchema,
    SchemaReference,
    SchemaRegistry,
)
from streamlog.errors import SerializationError
from streamlog.errors.schemas import (
    IncompatibleSchemaError,
    SchemaNotFoundError,
    SchemaRegistryError,
)
from streamlog.record import Record
from streamlog.schemas import frames
from streamlog.schemas.arguments import Candidate, candidate_of, dependencies_of
from streamlog.schemas.decoding import DecodedColumn, Decoder, Writer, may_be_registered
from streamlog.schemas.documents import context_of
from streamlog.schemas.formats.parsed import Dependencies, Parsed
from streamlog.schemas.formats.parsing import parse
from streamlog.values.branches import with_tags
from streamlog.values.shapes import Misfit, decode_exactly, to_json
lazy from streamlog.client.cluster.cluster import Cluster

GRANT_ACCESS: Final = "Give the registry's user access to the subject"
_headers: Final = attrgetter("headers")


class Registry(SchemaRegistry):
    """A registry, with what the rest of streamlog needs beyond the public interface."""

    def __init__(self) -> None:
        self.decoder = Decoder(self.find, self._parse)

    @property
    def may_have_schemas(self) -> bool:
        """False if it is known, without a request, that nothing is registered."""
        return True

    def in_context(self, context: str) -> Registry:
        """Return the registry whose ids and plain subjects are those of one of Confluent's contexts."""
        return self

    def for_subject(self, subject: str | None) -> Registry:
        """Return the registry of the context that a subject names, or else this one."""
        context = context_of(subject, "")
        return self.in_context(context) if context else self

    def find(self, ids: list[int | str]) -> list[RegisteredSchema | None]:
        """Return the schema of each id or GUID, or None for one that is unknown."""
        raise NotImplementedError

    def by_id(self, id: int | str) -> RegisteredSchema:
        (found,) = self.find([id])
        if found is None:
            raise SchemaNotFoundError(f"there is no schema with the id {id!r:.80}", error_code=40403)
        return found

    def latest(self, subject: str) -> RegisteredSchema | None:
        """Return a subject's latest version, or None if it does not exist in any context."""
        try:
            return self.get(subject) if self.may_have_schemas else None
        except SchemaNotFoundError as error:
            if "context" in error.facts:
                raise
            return None

    def register(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        candidate = candidate_of(schema, type, references)
        if messages := self._misreadings(subject, candidate, None):
            raise IncompatibleSchemaError(
                f"the schema is incompatible with subject {subject!r}: {'; '.join(messages)}. Use a new field, or "
                "set the subject's compatibility to NONE",
                messages=messages,
                subject=subject,
            )
        return self.register_copy(subject, candidate.text, candidate.type, candidate.references)

    def register_copy(self, subject: str, schema: str, type: str, references: References) -> RegisteredSchema:
        """Register the schema of data that exists, applying only the checks of Confluent's registry."""
        raise NotImplementedError

    def check(
        self,
        subject: str,
        schema: str | Mapping[str, Any],
        type: str = "AVRO",
        references: References = (),
        *,
        version: int | str | None = None,
    ) -> Compatibility:
        candidate = candidate_of(schema, type, references)
        verdict = self.check_level(subject, candidate, version)
        if verdict and (messages := self._misreadings(subject, candidate, version)):
            return Compatibility(
                False, messages, tuple(text for text in verdict.warnings if text not in messages)
            )
        return verdict

    def check_level(self, subject: str, candidate: Candidate, version: int | str | None) -> Compatibility:
        """Check a schema as Confluent's registry does."""
        raise NotImplementedError

    def _misreadings(self, subject: str, candidate: Candidate, version: int | str | None) -> tuple[str, ...]:
        """Describe how a new version would change the meaning of stored values. The format's rules ignore that."""
        if candidate.type != "AVRO":
            return ()
        try:
            olds = [self.get(subject, version or "latest")]
            if (level := self.compatibility(subject)) == "NONE":
                return ()
            if version is None and level.endswith("_TRANSITIVE"):
                olds = [self.get(subject, number) for number in self.versions(subject)]
            new = parse(
                candidate.type, candidate.text, self.for_subject(subject).dependencies(candidate.references)
            )
            messages = [
                text
                for old in olds
                if old.type == "AVRO"
                for text in new.misreadings(self.decoder.parsed(old))
            ]
            if messages and version is None:
                with suppress(SchemaNotFoundError):  # unless it is a version already
                    self.lookup(subject, candidate.text, candidate.type, candidate.references)
                    return ()
        except SchemaRegistryError as error:
            if error.retriable:
                raise
            return ()  # the subject is new or hidden, or the registration will report the problem
        return tuple(dict.fromkeys(messages))

    def subjects_of(self, id: int) -> list[str]:
        """Return the subjects that have, or had, the schema with an id."""
        raise NotImplementedError

    def references(self, schema: RegisteredSchema) -> tuple[SchemaReference, ...]:
        """Return a schema's references in the form that has the same meaning in this context."""
        return schema.references

    def dependencies(self, references: tuple[SchemaReference, ...]) -> Dependencies:
        """Return the schemas that references lead to."""
        return dependencies_of(references, lambda subject, version: self.get(subject, version, deleted=True))

    def _parse(self, schema: RegisteredSchema) -> Parsed:
        return parse(
            schema.type, schema.schema, self.in_context(schema.context).dependencies(schema.references)
        )

    def writer(self, schema: RegisteredSchema, message: str | None = None) -> Writer:
        """Return what is needed to write with a schema. `message` selects a Protobuf message by name."""
        parsed: Any = self.decoder.parsed(schema)
        indexes = (0,) if schema.type == "PROTOBUF" else ()
        try:
            if message is not None and (indexes := indexes and parsed.indexes_of(message)) in (None, ()):
                raise ValueError(f"the schema has no message {message!r}")
            return Writer(schema, parsed.codec(indexes), indexes)
        except ValueError as error:
            raise SchemaNotFoundError(f"cannot write with the schema {schema.id}: {error}") from None

    # -- records -----------------------------------------------------------------------------------------

    def decoded(self, records: Sequence[Record], is_key: bool, is_typed: bool = False) -> DecodedColumn:
        """Decode the keys or values of records."""
        field = attrgetter("key" if is_key else "value")
        if not self.may_have_schemas or not may_be_registered(
            map(field, records), map(_headers, records), is_key
        ):
            return DecodedColumn([], {})
        column, headers = list(map(field, records)), list(map(_headers, records))
        return self.decoder.column(column, headers, is_key=is_key, is_typed=is_typed)

    def decode(self, record: Record, *, key: bool = False) -> Decoded | None:
        for writer, _, (value,) in self.decoded([record], key).groups:
            codec: Any = writer.codec
            message = codec.descriptor.full_name if writer.indexes else None
            return Decoded(value, _reversible_json(writer, value, record, key), writer.schema, message)
        return None

    def to_json(self, records: Sequence[Record]) -> list[Record]:
        converted = list(records)
        for is_key in (True, False):
            for writer, rows, values in self.decoded(records, is_key).groups:
                for row, value in zip(rows, values, strict=True):
                    converted[row] = with_data(
                        converted[row], _reversible_json(writer, value, records[row], is_key), is_key
                    )
        return converted

    def json_encoder(
        self, subject: str, version: int | str = "latest", *, message: str | None = None
    ) -> Callable[[bytes | str], bytes]:
        writer = self.writer(self.get(subject, version), message)
        prefix, codec = prefix_of(writer), writer.codec

        def encode(document: bytes | str) -> bytes:
            try:
                return prefix + codec.encode_json(decode_exactly(document))
            except Misfit as error:
                reason = str(error)
            except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
                reason = f"it is not valid JSON: {error}"
            raise SerializationError(
                f"the value does not match version {writer.schema.version} of {subject}: {reason}"
            )

        return encode


def registry_of(cluster: Cluster) -> Registry:
    """Return a cluster's registry."""
    return cast(Registry, cluster.schemas)


def if_available[T](read: Callable[[], list[T]]) -> list[T]:
    """Return a listing, which is empty if the registry lacks it or denies access to it. Raise for an outage."""
    try:
        return read()
    except SchemaRegistryError as error:
        if error.retriable:
            raise
        return []


def check_rules(schema: RegisteredSchema | None, applied: tuple[str, ...] = ()) -> None:
    """Raise SchemaRegistryError if a schema has rules for writers, other than those already `applied`."""
    if schema is not None and (rules := [rule for rule in schema.rules if rule not in applied]):
        raise SchemaRegistryError(
            f"cannot write data of {schema.subject or f'the schema {schema.id}'}: it has rules that streamlog "
            f"cannot apply: {', '.join(rules)}; write it with Confluent's serializers",
            error_code=42205,
        )


def prefix_of(writer: Writer, uses_guid: bool = False) -> bytes:
    """Return the bytes that precede the data of a writer.

    Raises:
        SchemaRegistryError: The schema has rules, or lacks the GUID.
    """
    schema = writer.schema
    check_rules(schema)
    if uses_guid and schema.guid is None:
        raise SchemaRegistryError(
            f'id_in="header" needs a GUID, but the registry has none for {schema.subject}; use id_in="prefix"',
            error_code=42205,
        )
    frame = frames.guid_frame(schema.guid) if uses_guid and schema.guid else frames.id_frame(schema.id)
    return frame + frames.indexes_frame(writer.indexes) if writer.indexes else frame


def json_of(writer: Writer, value: Any, record: Record, is_key: bool) -> bytes:
    """Return a record's decoded key or value as JSON on one line."""
    if writer.schema.type != "JSON":
        return to_json(value, writer.codec.shape)
    # The original text keeps the digits that a float would lose.
    data = frames.with_header_frame(
        record.key if is_key else record.value, record.headers, frames.header_name(is_key)
    )
    return msgspec.json.format(data[len(frames.frame_of(data)) :], indent=-1)


def _reversible_json(writer: Writer, value: Any, record: Record, is_key: bool) -> bytes:
    """Like `json_of`, but name the records that `json_encoder` could write as another branch of their union."""
    names = writer.codec.tagged_records
    return json_of(writer, with_tags(value, names) if names else value, record, is_key)


def with_data(record: Record, data: bytes, is_key: bool) -> Record:
    """Replace a record's key or value, and remove the header that identified its schema."""
    headers = record.headers and frames.without_header(record.headers, frames.header_name(is_key))
    return (
        replace(record, key=data, headers=headers) if is_key else replace(record, value=data, headers=headers)
    )
