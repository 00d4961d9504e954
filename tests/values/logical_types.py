"""The logical types: their schemas in each format, and their extreme values."""

from datetime import UTC, date, datetime, time
from decimal import Decimal
from math import inf, nan
from typing import Any, NamedTuple
from uuid import UUID

from tests.schemas.samples import decimal, field


class Changed(NamedTuple):
    """A type that differs between the two versions of a schema."""

    old: Any
    new: Any


class Type(NamedTuple):
    """A row of the table. A format that lacks the type has None."""

    avro: Any
    protobuf: Any
    json_schema: Any
    values: list[Any]
    later: list[Any] = []
    """Values that only the second version can hold."""
    is_plain_json: bool = False


class Stored(int):
    """The number that a format stores for a time that Python cannot represent."""


def logical(base, name):
    return {"type": base, "logicalType": name}


def text(format):
    return {"type": "string", "format": format}


def enum(*symbols):
    return {"type": "enum", "name": "Color", "symbols": symbols}


def connect_decimal(precision, scale):
    parameters = {"connect.decimal.precision": str(precision), "scale": str(scale)}
    title = "org.apache.kafka.connect.data.Decimal"
    return {"type": "number", "title": title, "connect.parameters": parameters}


def utc(*parts):
    return datetime(*parts, tzinfo=UTC)


INTEGER, NUMBER, STRING = {"type": "integer"}, {"type": "number"}, {"type": "string"}
DECIMAL, TIMESTAMP = ".confluent.type.Decimal", ".google.protobuf.Timestamp"
LAST = (9999, 12, 31, 23, 59, 59, 999_999)
POINT = {"type": "record", "name": "Point", "fields": [field("x", "long"), field("label", "string")]}
FLOAT_MAX, FLOAT_TENTH = 3.4028234663852886e38, 0.10000000149011612

# fmt: off
TYPES = {
    "boolean": Type("boolean", "bool", {"type": "boolean"}, [True, False], is_plain_json=True),
    "int": Type(
        Changed("int", "long"), Changed("int32", "int64"), Changed({**INTEGER, "connect.type": "int32"}, INTEGER),
        [2**31 - 1, -(2**31), 0], [2**31],
    ),
    "long": Type("long", "int64", INTEGER, [2**63 - 1, -(2**63), 2**53 + 1], is_plain_json=True),
    "uint64": Type(None, Changed("uint32", "uint64"), None, [2**32 - 1, 0], [2**64 - 1, 2**63]),
    "huge_integer": Type(None, None, INTEGER, [1, 2**64 + 1, -(10**30) - 1], is_plain_json=True),
    "int_to_double": Type(Changed("int", "double"), None, Changed(INTEGER, NUMBER), [2, -(2**31)], [2.75], True),
    "float": Type(Changed("float", "double"), "float", None, [FLOAT_TENTH, FLOAT_MAX, -(2.0**-149)]),
    "double": Type("double", "double", NUMBER, [0.1 + 0.2, 1.7976931348623157e308, -5e-324, 1.0], [], True),
    "non_finite": Type("double", "double", None, [nan, inf, -inf, 0.5]),
    "decimal": Type(
        Changed(decimal(37, 17), decimal(38, 18)), DECIMAL, Changed(connect_decimal(37, 17), connect_decimal(38, 18)),
        [Decimal("7.5"), Decimal("9" * 20 + "." + "9" * 17), Decimal("-1E-17")], [Decimal("1E-18")],
    ),
    "wide_decimal": Type(
        decimal(76, 38), DECIMAL, text("decimal"), [Decimal("7.5"), Decimal("-" + "9" * 38 + "." + "9" * 38)]
    ),
    "string": Type("string", "string", STRING, ['a "b",\\\n\té漢\N{GRINNING FACE} ', "", "null", "007"], [], True),
    "nul_character": Type("string", "string", STRING, ["a", "a\0b"], is_plain_json=True),
    "enum": Type(
        Changed(enum("RED", "GREEN"), enum("BLUE", "RED", "GREEN")), ".Color",
        Changed({"enum": ["RED", "GREEN"]}, {"enum": ["BLUE", "RED", "GREEN"]}), ["GREEN", "RED"], ["BLUE"],
    ),
    "uuid": Type(logical("string", "uuid"), None, None, [UUID(int=2**128 - 1), UUID(int=0)]),
    "bytes": Type("bytes", "bytes", {**STRING, "contentEncoding": "base64"}, [b"\0\xff\xfe\n", b"", b"text"]),
    "date": Type(logical("int", "date"), ".google.type.Date", text("date"), [date.max, date.min, date(1969, 12, 31)]),
    "time": Type(
        Changed(logical("int", "time-millis"), logical("long", "time-micros")), ".google.type.TimeOfDay",
        text("time"), [time(23, 59, 59, 999_000), time.min], [time.max],
    ),
    "timestamp": Type(
        Changed(logical("long", "timestamp-millis"), logical("long", "timestamp-micros")), TIMESTAMP,
        text("date-time"), [utc(1969, 12, 31, 23, 59, 59, 999_000), utc(1, 1, 1)], [utc(*LAST)],
    ),
    "local_timestamp": Type(logical("long", "local-timestamp-micros"), None, None, [datetime(*LAST), datetime.min]),
    "far_timestamp": Type(
        logical("long", "timestamp-millis"), None, None, [utc(2026, 1, 1), Stored(2**63 - 1), Stored(-(2**63))]
    ),
    "record": Type(
        POINT, ".Point", {"type": "object", "properties": {"x": INTEGER, "label": STRING}},
        [{"x": 2**63 - 1, "label": "é"}, {"x": 0, "label": ""}], is_plain_json=True,
    ),
    "array": Type(
        Changed({"type": "array", "items": "int"}, {"type": "array", "items": "long"}),
        Changed("repeated int32", "repeated int64"), {"type": "array", "items": INTEGER},
        [[1, -1], []], [[2**63 - 1]], is_plain_json=True,
    ),
    "map": Type(
        {"type": "map", "values": decimal(38, 18)}, f"map {DECIMAL}",
        {"type": "object", "additionalProperties": connect_decimal(38, 18)},
        [{"b": Decimal("0.123456789012345678"), "": Decimal("-1.5")}, {}],
    ),
    "null": Type(
        ["null", "long"], ".google.protobuf.Int64Value", {"type": ["null", "integer"]}, [2**63 - 1, None], [], True
    ),
    "union": Type(["long", "string"], None, {"type": ["integer", "string"]}, [2**63 - 1, "seven"], [], True),
}
# fmt: on
