"""Random messages for every API, direction and version, and the list of all of them."""

import random
from typing import Any

from streamlog.wire.protocol.codec import APIS
from streamlog.wire.protocol.schema import Field, read_message

INTEGERS = {"int8": 8, "int16": 16, "int32": 32, "int64": 64}
ALL = [
    (api.key, version, direction)
    for api in APIS.values()
    for version in range(api.versions_min, api.versions_max + 1)
    for direction in ("request", "response")
]
NAMES = [f"{APIS[key].name}-{direction}-{version}" for key, version, direction in ALL]


def random_message(rng: random.Random, key: int, version: int, direction: str) -> dict[str, Any]:
    """Return a random message with exactly the fields of this version."""
    return _struct(rng, read_message(APIS[key], direction), version)


def defaults(key: int, direction: str) -> dict[str, Any]:
    """Return the default value of each field of a message."""
    return {field.name: field.default for field in read_message(APIS[key], direction)}


def completed(fields: tuple[Field, ...], message: dict[str, Any]) -> dict[str, Any]:
    """Fill in the missing fields of a message recursively, as the decoder does."""
    whole = {}
    for field in fields:
        value = message.get(field.name, field.default)
        if field.type == "struct" and value is not None:
            value = (
                [completed(field.fields, element) for element in value]
                if field.is_array
                else completed(field.fields, value)
            )
        whole[field.name] = value
    return whole


def _struct(rng: random.Random, fields: tuple[Field, ...], version: int) -> dict[str, Any]:
    return {field.name: _value(rng, field, version) for field in fields if field.is_in(version)}


def _value(rng: random.Random, field: Field, version: int) -> Any:
    if field.may_be_null(version) and rng.random() < 0.2:
        return None
    if field.is_array:
        count = rng.choice((0, 1, 2, 3)) if field.type == "struct" else rng.choice((0, 1, 3, 15, 16, 130))
        return [_element(rng, field, version) for _ in range(count)]
    return _element(rng, field, version)


def _element(rng: random.Random, field: Field, version: int) -> Any:
    if field.type == "struct":
        return _struct(rng, field.fields, version)
    if bits := INTEGERS.get(field.type):
        edges = (0, -1, 2 ** (bits - 1) - 1, -(2 ** (bits - 1)))
        return rng.choice((*edges, rng.getrandbits(bits - 1)))
    if field.type == "uint16":
        return rng.choice((0, 65_535, rng.getrandbits(16)))
    if field.type == "float64":
        return rng.choice((0.0, -1.5, 1e300, rng.random()))
    if field.type == "bool":
        return rng.random() < 0.5
    if field.type == "uuid":
        return rng.randbytes(16)
    size = rng.choice((0, 1, 5, 126, 127, 128, 300))
    return "é" * (size // 2) + "x" * (size % 2) if field.type == "string" else rng.randbytes(size)
