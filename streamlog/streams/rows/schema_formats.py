"""The formats that use the schema registry: `"schema"`, `serde.avro(...)` and the like.

Within an application, every value begins with the id of its schema, so that it can be stored and repartitioned
without its headers. An id in a header is moved there when the record is read, and back when it is written.
Values that the application itself encodes for state or repartitioning use the subject `APPLICATION-NAME-value`.
The `subject` of an input's serde describes only that input, so no schema of a value or an output is added to it,
unless the registry denies the application its own subject.
"""

from collections import ChainMap
from collections.abc import Sequence
from copy import deepcopy
from functools import cached_property, partial
from itertools import islice
from typing import Any, Final
lazy from collections.abc import Callable

from msgspec.structs import replace

from streamlog.client import serde
from streamlog.columns import FIELDS, Columns
from streamlog.errors import ConfigError, DeserializationError, SerializationError
from streamlog.errors.schemas import SchemaRegistryError, is_denied
from streamlog.runtime import WARNING, Logger
from streamlog.schemas import frames
from streamlog.schemas.adoption import Adoption
from streamlog.schemas.documents import context_of
from streamlog.schemas.registry import Registry, check_rules, prefix_of, registry_of
from streamlog.schemas.serdes import Bound
from streamlog.streams.rows.formats import Bytes, Format, exact_format
from streamlog.streams.rows.typedefs import Value
from streamlog.values.shapes import Misfit, TypeShape, from_json, may_be_versions
from streamlog.values.versions import linked
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Headers
lazy from streamlog.schemas.decoding import Writer
lazy from streamlog.streams.rows.batch import RowBatch

_GUID: Final = b"\1"


class SchemaFormat(Format):
    """A serde of the registry as the format of an application's keys or values."""

    fields = FIELDS
    is_binary = True

    def __init__(
        self,
        codec: serde.SchemaSerde[Value],
        is_key: bool,
        application: str,
        cluster: Callable[[], Cluster],
        topic: str | None = None,
    ) -> None:
        """`cluster` is called on first use, because an application may open its cluster late."""
        super().__init__(codec.name, serde.Serde(self._encode_one, self._decode_one))
        self.serde, self._is_key, self._cluster = codec, is_key, cluster
        self.topic = topic
        """The input topic that it reads."""
        self.has_input_subject = topic is not None and codec.subject is not None
        self.is_typed = getattr(codec.model, "cls", None) is not None
        self.id_headers = () if is_key else (frames.VALUE_HEADER,)
        self._own_topic = f"{application}-{getattr(codec.model, 'label', 'state')}"
        self._subject = f"application {application!r}" + ("" if topic is None else f", topic {topic!r}")
        self.reset()

    @property
    def of_type(self) -> Any:
        return getattr(self.serde.model, "cls", None)

    def reset(self) -> None:
        """Discard everything that is valid only for one cluster, such as schema ids."""
        self.generation += 1
        self._bound: dict[str, Bound] = {}
        self._adoptions: dict[str, Adoption] = {}
        self._writers: dict[tuple[int, tuple[int, ...]], Writer] = {}
        """The schemas that the keys of `topic` have been seen with."""
        self._id_places: dict[str, bytes] = {}
        for cached in "_own", "_own_writer":
            vars(self).pop(cached, None)

    @property
    def _registry(self) -> Registry:
        return registry_of(self._cluster()).for_subject(self.serde.subject)

    def _registries(self) -> set[Registry]:
        """Return the registry of each context that the data comes from."""
        parts = (format._registries() for format in self.merged if isinstance(format, SchemaFormat))
        return {self._registry}.union(*parts)

    def bound(self, topic: str) -> Bound:
        """Return the serde for a topic."""
        if topic not in self._bound:
            self._bound[topic] = Bound(self.serde, self._cluster(), topic, self._is_key)
        return self._bound[topic]

    def _subject_of(self, topic: str) -> str:
        return f"{topic}-{'key' if self._is_key else 'value'}"

    @cached_property
    def _own(self) -> Bound:
        """The serde for data within the application. Keys keep their subject, which can determine their bytes."""
        codec = self.serde
        if self.has_input_subject and codec.auto_register and not self._is_key:
            context, subject = context_of(codec.subject, ""), self._subject_of(self._own_topic)
            codec = replace(codec, subject=f":{context}:{subject}" if context else subject)
        return Bound(
            codec,
            self._cluster(),
            self._own_topic,
            self._is_key,
            reads_decimals=not (self.is_typed or self._is_key),
        )

    @cached_property
    def _own_writer(self) -> Bound:
        """The same serde for writing, or one with the input's subject if the registry denies access to its own."""
        try:
            self._own.prepare()
        except SchemaRegistryError as error:
            if not is_denied(error) or self.serde.subject in (None, self._own.subject):
                raise
            message = (
                f"changed values use the subject {self.serde.subject}, because {self._own.subject} cannot be "
                f"registered: {error}"
            )
            Logger("streamlog.streams").log(WARNING, "%s: %s", self._subject, message)
            return self.bound(self._own_topic)
        return self._own

    def _decode_one(self, data: bytes) -> Value:
        decode = self._own.deserialize
        try:
            return decode(data)
        except DeserializationError:
            # A store does not keep the header that has the id of a key's schema.
            if not self._is_key or not (frame := self.id_places().get("header")):
                raise
            return decode(frame + data)

    def _encode_one(self, value: Value) -> bytes:
        return self._own_writer.serialize(value)

    def decode(self, column: Bytes) -> list[Value]:
        decode = self._decode_one if self._is_key else self._own.deserialize
        return [None if data is None else decode(data) for data in column]

    # -- keys --------------------------------------------------------------------------------------------

    def decodable(self, rows: RowBatch) -> Bytes:
        return list(frames.with_header_frames(rows.keys, rows.headers, frames.KEY_HEADER))

    def _first_records(self) -> tuple[Bytes, list[Headers]]:
        """Return the key and the headers of the first record in each partition of `topic`."""
        partitions = () if self.topic is None else self._cluster().topic(self.topic)
        records = [record for partition in partitions for record in islice(partition.read(), 1)]
        return [record.key for record in records], [record.headers for record in records]

    def id_places(self) -> dict[str, bytes]:
        if self.merged:
            return dict(ChainMap(*(format.id_places() for format in self.merged)))
        if not self._id_places:
            self._note_id_places(*self._first_records())
        return self._id_places

    def _note_id_places(self, keys: Bytes, headers: Sequence[Headers] | None) -> None:
        places = self._id_places
        for key, own in zip(keys, headers if headers and any(headers) else [()], strict=False):
            if key is not None and (frame := frames.with_header_frame(b"", own, frames.KEY_HEADER)):
                places.setdefault("header", frame)
            elif key and (frame := frames.frame_of(key)):
                places.setdefault("prefix", frame)
        if self.is_compared and len(places) > 1:
            raise ConfigError(
                f"the keys of {self.topic!r} have their schema ids both in headers and in prefixes, so equal keys have "
                'different bytes. To group or join by their values, add .rekey(lambda key, _: key, "json", '
                "with_key=True), and .to_table() for a table",
                option="key",
                value=self.topic,
                allowed="keys that have their schema ids in one place",
                is_mistake=True,
            )

    def with_key_headers(self, rows: RowBatch) -> Sequence[Headers] | None:
        """Return the headers of rows, with the schema id of each key that has lost it in a stateful step."""
        if not self.is_compared or "header" not in (places := self.id_places()):
            return rows.headers
        header = frames.KEY_HEADER, places["header"]
        return [
            own
            if key is None or frames.KEY_HEADER in dict(own) or ("prefix" in places and frames.frame_of(key))
            else (*own, header)
            for key, own in zip(rows.keys, rows.headers or [()] * len(rows), strict=True)
        ]

    def key_encoder(self) -> Callable[[Value], bytes | None]:
        prefix, writer = self._key_writer()
        return _restoring(partial(_encoded_key, prefix, writer), lambda: writer.codec.shape)

    def _key_writer(self) -> tuple[bytes, Writer]:
        """Return the frame and the schema with which the keys of `topic` are written."""
        registry, (keys, headers) = self._registry, self._first_records()
        for writer, (row, *_), _ in registry.decoder.column(keys, headers, is_key=True).groups:
            check_rules(writer.schema)
            framed = frames.with_header_frame(keys[row] or b"", headers[row], frames.KEY_HEADER)
            return framed[: registry.decoder.writer(framed)[1]] if framed == keys[row] else b"", writer
        latest = registry.latest(f"{self.topic}-key")
        if latest is None:
            raise SerializationError(f"the keys of {self.topic!r} have no schema yet")
        return prefix_of(writer := registry.writer(latest), False), writer

    def output_key_encoder(self, topic: str) -> Callable[[Value], bytes | None]:
        """Return the function that encodes the keys of an output topic."""
        return _restoring(self.bound(topic).serialize, lambda: self.bound(topic).shape)

    def check_keys(self, keys: Bytes, headers: Sequence[Headers] | None) -> None:
        """Raise ConfigError if equal keys of `topic` can have different bytes, and a step compares them."""
        if self.is_compared:
            self.id_places()  # those of earlier runs
            self._note_id_places(keys, headers)
            self._check_versions(keys, headers, by_bytes=True)

    def check_one_context(self, topic: str) -> None:
        """Raise ConfigError if the keys for an output have the ids of several contexts."""
        if self.merged and len(self._registries()) > 1:
            raise ConfigError(
                f"the keys for {topic!r} are merged from several contexts of the schema registry, so their "
                "ids are ambiguous; call to() on each stream instead",
                option="merge",
                value=topic,
                allowed="keys of one context",
            )

    def check_copies(self, rows: RowBatch, computed: list[Value]) -> None:
        may_differ = self.serde.model is None and computed and computed[0] is not None
        if may_differ and computed[:1] == self.decode(self.decodable(rows)[:1]):
            self._check_versions(rows.keys, rows.headers, by_bytes=False)

    def _check_versions(self, keys: Bytes, headers: Sequence[Headers] | None, by_bytes: bool) -> None:
        registry = self._registry
        groups = registry.decoder.writers(keys, headers, is_key=True)
        if groups and not self._writers:  # the stores may hold keys that were read by an earlier run
            groups += registry.decoder.writers(*self._first_records(), is_key=True)
        has_ids = by_bytes and frames.with_header_frames(keys, headers, frames.KEY_HEADER) == keys
        for writer in (group.writer for group in groups):
            if (writer.schema.id, writer.indexes) in self._writers:
                continue
            for other in list(self._writers.values()):
                shapes = writer.codec.shape, other.codec.shape
                if may_be_versions(*shapes) and (has_ids or linked(*shapes) != linked(*shapes[::-1])):
                    raise _several_schemas(self.topic, other.schema.id, writer.schema.id)
            self._writers[writer.schema.id, writer.indexes] = writer

    # -- state and output --------------------------------------------------------------------------------

    @cached_property
    def exact(self) -> Format:
        return exact_format(
            self, getattr(self.serde.model, "cls", None), can_encode=self.serde.model is not None
        )

    def self_contained(self, columns: Columns) -> Columns:
        return frames.self_contained(columns, self.id_headers)

    def adopted(
        self, topic: str, column: Bytes, headers: Sequence[Headers] | None = None
    ) -> tuple[Bytes, Sequence[Headers] | None]:
        """Register the schemas of encoded data for an output. Return it with the ids that are valid there."""
        if topic not in self._adoptions:
            origin = self.serde.subject or self._subject_of(self.topic or self._own_topic)
            subject = self._subject_of(topic) if self.has_input_subject else self.bound(topic).subject
            self._adoptions[topic] = Adoption(registry_of(self._cluster()), self.serde, origin, subject)
        name = frames.header_name(self._is_key)
        new = self._adoptions[topic].adopt(frames.with_header_frames(column, headers, name))
        return frames.with_replaced_ids(column, headers, name, new) if new else (column, headers)

    def with_id_headers(
        self, column: Bytes, headers: Sequence[Headers] | None
    ) -> tuple[Bytes, Sequence[Headers] | None]:
        """Move each GUID from the start of a key or value to a header."""
        if max(filter(None, column), default=b"") < _GUID:
            return column, headers
        name, writer = frames.header_name(self._is_key), self._registry.decoder.writer
        column, listed = list(column), list(headers or [()] * len(column))
        for row, data in enumerate(column):
            if data is None or not data.startswith(_GUID):
                continue
            try:
                start = writer(data)[1]
            except ValueError:  # no step has decoded it, so it passes as it is
                continue
            column[row], listed[row] = (
                data[start:],
                (*frames.without_header(listed[row], name), (name, data[:start])),
            )
        return column, listed


def _encoded_key(prefix: bytes, writer: Writer, value: Value) -> bytes:
    try:
        return prefix + writer.codec.encode(value)
    except Misfit as error:
        raise SerializationError(str(error)) from None


def _restoring(encode: Callable[[Value], bytes], shape: Callable[[], TypeShape]) -> Callable[[Value], bytes]:
    """Extend an encoder to computed keys, in whose plain form dates, decimals and bytes have become strings."""

    def restoring(value: Value) -> bytes:
        try:
            return encode(value)
        except SerializationError:
            if isinstance(value, str) and shape().kind == "bytes":
                return encode(value.encode())
            if (restore := from_json(shape(), is_lenient=True)) is None:
                raise
            return encode(restore(deepcopy(value)))

    return restoring


def _several_schemas(topic: str | None, *ids: int) -> ConfigError:
    return ConfigError(
        f"the keys of {topic!r} have the schema ids {min(ids)} and {max(ids)}, so equal keys have different "
        "bytes and partitions. To group or join by their values, read the topic with the latest key schema, "
        'as in app.stream(..., key=serde.avro(schema)).rekey(lambda key, _: key, "json", with_key=True), '
        "and add .to_table() for a table",
        option="key",
        value=topic,
        allowed="keys that have one schema id",
    )
