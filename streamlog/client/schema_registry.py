"""The interface of `Cluster.schemas`, and the values that it returns. `streamlog.schemas` implements it."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from streamlog.client.handles import OMITTED
lazy from streamlog.record import Record
lazy from streamlog.runtime.http_server import HttpServer


class SchemaReference(NamedTuple):
    """Another registered schema that a schema depends on.

    Attributes:
        name: The name that the schema uses: an Avro type's full name, a Protobuf import or a JSON `$ref`.
        subject: The subject under which the other schema is registered.
        version: Its version in that subject.
    """

    name: str
    subject: str
    version: int


class RegisteredSchema(msgspec.Struct, frozen=True):
    """A schema in the registry.

    Attributes:
        id: The number that precedes each value written with the schema. All subjects of a context share it.
        guid: A UUID that is derived from the schema, and that record headers use instead of the id. None if
            a remote registry has no GUIDs.
        type: `"AVRO"`, `"PROTOBUF"` or `"JSON"`.
        schema: The text of the schema.
        references: The schemas that it depends on.
        subject: The subject, or None if the schema was looked up by its id or GUID.
        version: The version within the subject, or None likewise.
        deleted: Whether this version has been soft-deleted.
        context: The context of Confluent's registry in which the id is valid, such as `".staging"`.
        rules: The name and type of each rule of Confluent's registry that writers must apply, such as the
            encryption of a field. streamlog applies none, so it does not write with a schema that has any.
        reader_rules: Likewise, the rules that only readers apply, such as migrations.
        transforms: Those of both kinds that change values. streamlog does not decode data of a schema that has any.
    """

    id: int
    guid: str | None
    type: str
    schema: str
    references: tuple[SchemaReference, ...] = ()
    subject: str | None = None
    version: int | None = None
    deleted: bool = False
    context: str = "."
    rules: tuple[str, ...] = ()
    reader_rules: tuple[str, ...] = ()
    transforms: tuple[str, ...] = ()


class Compatibility(msgspec.Struct, frozen=True):
    """The result of a compatibility check. It is true if the schema is compatible.

    Attributes:
        is_compatible: Whether the subject would accept the schema.
        messages: The field and the rule of each incompatible change.
        warnings: Changes that alter the type of values, such as a number that becomes a timestamp.
    """

    is_compatible: bool
    messages: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return self.is_compatible


class Decoded(msgspec.Struct, frozen=True):
    """A key or value that was written with a registered schema.

    Attributes:
        value: The decoded data as dicts, lists, numbers, strings, bytes, decimals, dates and times.
        json: The same data as JSON. Numbers keep all their digits, and bytes are written as base64.
        schema: The schema that it was written with.
        message: The full name of its Protobuf message, or None for other formats.
    """

    value: Any
    json: bytes
    schema: RegisteredSchema
    message: str | None = None


type References = Iterable[SchemaReference | tuple[str, str, int] | Mapping[str, Any]]


class SchemaRegistry(Protocol):
    """The schema registry of a cluster, available as `cluster.schemas`. Any thread may use it.

    Every method raises `SchemaRegistryUnavailableError` if the registry cannot be reached in time. The
    embedded registry of a read-only or Apache Kafka cluster rejects changes with `ReadOnlyError`.
    """

    def register(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        """Add a schema to a subject as its next version. If the subject already has it, return that version.

        Args:
            subject: The subject, which is `TOPIC-value` or `TOPIC-key` by convention.
            schema: The text of the schema. An Avro or JSON schema may also be a dict.
            type: `"AVRO"`, `"PROTOBUF"` or `"JSON"`.
            references: A `(name, subject, version)` for each registered schema that this one depends on.

        Returns:
            The schema with its id and version.

        Raises:
            InvalidSchemaError: The schema is invalid, or a reference is missing.
            IncompatibleSchemaError: The schema violates the subject's compatibility level, or changes the meaning of
                stored values, such as a decimal's scale. The level NONE allows both.
        """

    def lookup(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        """Find the version of a subject that has a given schema.

        Args:
            subject: The subject.
            schema: The schema, as for `register`. Whitespace and the order of JSON keys do not matter.
            type: The type of the schema.
            references: The schemas that it depends on.

        Returns:
            The schema with its id and version.

        Raises:
            SchemaNotFoundError: The subject does not exist or does not have the schema.
        """

    def check(
        self,
        subject: str,
        schema: str | Mapping[str, Any],
        type: str = "AVRO",
        references: References = (),
        *,
        version: int | str | None = None,
    ) -> Compatibility:
        """Test whether a subject would accept a schema, without registering it.

        Args:
            subject: The subject. One that does not exist accepts any valid schema.
            schema: The schema, as for `register`.
            type: The type of the schema.
            references: The schemas that it depends on.
            version: The only version to compare with. By default, the compatibility level decides.

        Returns:
            The result, which is true if the schema is compatible.

        Raises:
            InvalidSchemaError: The schema is invalid, or a reference is missing.
        """

    def get(self, subject: str, version: int | str = "latest", *, deleted: bool = False) -> RegisteredSchema:
        """Return one version of a subject.

        Args:
            subject: The subject.
            version: A version number, or `"latest"`.
            deleted: Whether a soft-deleted version may be returned.

        Returns:
            The schema with its id and version.

        Raises:
            SchemaNotFoundError: The subject or version does not exist.
        """

    def by_id(self, id: int | str) -> RegisteredSchema:
        """Return the schema with an id, even if all its versions have been soft-deleted.

        Args:
            id: The numeric id, or the GUID as a string.

        Returns:
            The schema, without a subject and version.

        Raises:
            SchemaNotFoundError: There is no such schema.
        """

    def subjects(self, *, deleted: bool = False) -> list[str]:
        """List the subjects.

        Args:
            deleted: Whether to include soft-deleted subjects.

        Returns:
            The sorted names.
        """

    def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        """List the versions of a subject.

        Args:
            subject: The subject.
            deleted: Whether to include soft-deleted versions.

        Returns:
            The version numbers in ascending order.

        Raises:
            SchemaNotFoundError: The subject does not exist.
        """

    def compatibility(self, subject: str | None = None) -> str:
        """Return the effective compatibility level.

        Args:
            subject: The subject, or None for the default of all subjects.

        Returns:
            The level, such as `"BACKWARD"`.
        """

    def set_compatibility(self, level: str | None, subject: str = OMITTED) -> None:
        """Set the compatibility level for the schemas that are registered from now on.

        Args:
            level: `"BACKWARD"`, `"FORWARD"` or `"FULL"`, each optionally followed by `"_TRANSITIVE"`, or
                `"NONE"` to accept any change. None restores the default.
            subject: The subject. Omit it to set the default of all subjects.

        Raises:
            SchemaRegistryError: The level is invalid.
        """

    def delete(self, subject: str, version: int | str = OMITTED, *, permanent: bool = False) -> list[int]:
        """Delete a subject or one of its versions.

        After a soft deletion, records that were written with the schema remain readable.

        Args:
            subject: The subject.
            version: A version number or `"latest"`. By default, all versions are deleted.
            permanent: Remove versions that have already been soft-deleted. Their ids are never reused.

        Returns:
            The deleted version numbers.

        Raises:
            SchemaNotFoundError: The subject or version does not exist, or is already soft-deleted.
            SchemaRegistryError: Another schema refers to it, or a permanent deletion was not preceded by a
                soft one.
            SchemaRegistryUnavailableError: A remote registry did not confirm the deletion, which may have
                taken effect. The request is not repeated.
        """

    def decode(self, record: Record, *, key: bool = False) -> Decoded | None:
        """Decode a record's value if it was written with a registered schema of any type.

        Args:
            record: A record whose key and value are bytes.
            key: Decode the key instead of the value.

        Returns:
            The decoded data, or None unless it has the id of a registered schema and matches that schema.
        """

    def to_json(self, records: Sequence[Record]) -> list[Record]:
        """Replace the keys and values that `decode` accepts with their JSON.

        Args:
            records: Records whose keys and values are bytes.

        Returns:
            The records in the same order. Those without registered data are the same objects.
        """

    def json_encoder(
        self, subject: str, version: int | str = "latest", *, message: str | None = None
    ) -> Callable[[bytes | str], bytes]:
        """Return a function that converts JSON, as `to_json` writes it, to a key or value with a schema.

        The function raises `SerializationError`, which names the field, if the JSON does not fit.

        Args:
            subject: The subject of the schema.
            version: A version number, or `"latest"`.
            message: The name of the message in a Protobuf schema. Defaults to the first message.

        Returns:
            The function.

        Raises:
            SchemaNotFoundError: The subject, version or message does not exist.
        """

    def listen(
        self,
        host: str = "127.0.0.1",
        port: int = 8081,
        *,
        users: Mapping[str, str] | None = None,
        insecure: bool = False,
    ) -> HttpServer:
        """Serve the embedded registry with the REST API of Confluent's Schema Registry.

        Closing the cluster also closes the server.

        Args:
            host: The address to listen on. One that other machines can reach requires `insecure=True`,
                because the server has no TLS. On a loopback address, requests that name another host or
                come from a web page are rejected.
            port: The port to listen on, or 0 for a free one.
            users: The password of each user. If given, clients must use HTTP Basic authentication, so an
                empty mapping admits no one.
            insecure: Allow other machines to connect and, without `users`, local users who may not open the directory.

        Returns:
            The server, which is a context manager. Clients connect to its `url`.

        Raises:
            ListenerError: The address is unavailable, or other machines could connect.
            UnsupportedOperationError: The `schemas` extra is missing, or the registry is remote.
        """
