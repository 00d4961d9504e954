"""The formats that use the schema registry: `"schema"`, `serde.avro(...)` and the like.

Within an application, every value begins with the id of its schema, so that it can be stored and repartitioned
without its headers. An id in a header is moved there when the record is read, and back when it is written.
Values that the application itself encodes for state or repartitioning use the subject `APPLICATION-NAME-value`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

from streamlog.client import serde
from streamlog.columns import FIELDS, Columns
from streamlog.schemas import frames
from streamlog.schemas.registry import registry_of
from streamlog.schemas.serdes import Bound
from streamlog.streams.rows.formats import Bytes, Format, exact_format
from streamlog.streams.rows.typedefs import Value

if TYPE_CHECKING:
    from collections.abc import Callable

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.record import Headers

_GUID: Final = b"\1"


class SchemaFormat(Format):
    """A serde of the registry as the format of an application's keys or values."""

    fields = FIELDS

    def __init__(
        self, codec: serde.SchemaSerde[Value], is_key: bool, application: str, cluster: Callable[[], Cluster]
    ) -> None:
        """`cluster` is called on first use, because an application may open its cluster late."""
        super().__init__(codec.name, serde.Serde(self._encode_one, self._decode_one))
        self.serde, self._is_key, self._cluster = codec, is_key, cluster
        self.is_typed = getattr(codec.model, "cls", None) is not None
        self.id_headers = () if is_key else (frames.VALUE_HEADER,)
        self._own_topic = f"{application}-{getattr(codec.model, 'label', 'state')}"
        self._bound: dict[str, Bound] = {}

    def bound(self, topic: str) -> Bound:
        """Return the serde for a topic."""
        if topic not in self._bound:
            self._bound[topic] = Bound(self.serde, registry_of(self._cluster()), topic, self._is_key)
        return self._bound[topic]

    def _decode_one(self, data: bytes) -> Value:
        return self.bound(self._own_topic).deserialize(data)

    def _encode_one(self, value: Value) -> bytes:
        return self.bound(self._own_topic).serialize(value)

    def decode(self, column: Bytes) -> list[Value]:
        decode = self.bound(self._own_topic).deserialize
        return [None if data is None else decode(data) for data in column]

    @cached_property
    def exact(self) -> Format:
        return exact_format(
            self, getattr(self.serde.model, "cls", None), can_encode=self.serde.model is not None
        )

    def self_contained(self, columns: Columns) -> Columns:
        return frames.self_contained(columns, self.id_headers)

    def with_id_headers(
        self, column: Bytes, headers: Sequence[Headers] | None
    ) -> tuple[Bytes, Sequence[Headers] | None]:
        """Move each GUID from the start of a key or value to a header."""
        if max(filter(None, column), default=b"") < _GUID:
            return column, headers
        name, writer = frames.header_name(self._is_key), registry_of(self._cluster()).decoder.writer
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
