"""Let a table keep the order of fields that its composite keys had before it was declared.

An import of files writes `{"day":1,"store":"x"}`, and a class with the fields `store` and `day` would write
`{"store":"x","day":1}`. Compaction, partitioning and SQL would take those for two keys. The first declaration
therefore stores the order that it finds, and every later writer follows it.
"""

from contextlib import suppress
from typing import Any

from streamlog.client import serde
from streamlog.client.declarations.declaration_checks import sample_keys
from streamlog.client.declarations.descriptions import declarations_of
from streamlog.values.described_values import UNDECODABLE
from streamlog.values.keys import field_names, in_order
lazy from streamlog.client.services.cluster_clients import ClusterClients


def stored_key_order(cluster: ClusterClients, topic: str, codec: serde.Serde[Any]) -> tuple[str, ...]:
    """Return the order of fields that an existing table's keys need, or `()` if it is the serde's own."""
    if not isinstance(codec, serde.TypedSerde) or codec.format != "json":
        return ()
    if declarations := declarations_of(cluster, topic):
        return max(declaration.key.field_order if declaration.key else () for declaration in declarations)
    keys = sample_keys(cluster, topic)
    order = field_names(keys[0]) if keys else ()
    encode = codec.serialize_key or codec.serialize
    if len(order) > 1:
        # The check of the declaration reports keys that it cannot read.
        with suppress(*UNDECODABLE, TypeError):
            written = [encode(codec.deserialize(key)) or b"" for key in keys]
            if written != keys and [in_order(key, order) for key in written] == keys:
                return order
    return ()


def with_key_order(codec: serde.Serde[Any], order: tuple[str, ...]) -> serde.Serde[Any]:
    """Return a serde that writes the fields of keys in a stored order."""
    if not order or not isinstance(codec, serde.TypedSerde):
        return codec
    encode = codec.serialize_key or codec.serialize

    def serialize(key: object) -> bytes:
        return in_order(encode(key) or b"", order)

    # Streams copy the bytes of keys between formats of the same name.
    name = f"json({codec.name} with the fields {', '.join(order)})"
    return serde.OrderedKeySerde(
        serialize, codec.deserialize, name, serialize, of_type=codec.of_type, field_order=order
    )
