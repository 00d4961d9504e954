"""The Arrow types of every output. Programs and existing files rely on the differences between them.

    Output                       Decimal                                  Time with a zone
    export of a class or schema  its digits, at least 38 for a class      UTC
    export of CSV rows           38 or 76 digits                          UTC
    SQL result                   its declared digits (at most 38), or 38  UTC
    Parquet sink                 38 digits                                UTC

Each function takes the `pyarrow` module, because it is optional.
"""

from typing import Any, Final

from streamlog.values.shapes import TypeShape

DECIMAL128_DIGITS: Final = 38
"""The most digits that DuckDB and Polars can read."""
DECIMAL256_DIGITS: Final = 76
_ANY_SCALE: Final = 38
"""The scale of decimals whose schema does not limit them."""

ARROW_TYPES: Final = {
    "boolean": "bool", "integer": "int64", "double": "double", "date": "date32", "time": "time64[us]",
    "timestamp": "timestamp[us]", "timestamptz": "timestamp[us, tz=UTC]", "binary": "binary",
    "duration": "duration[us]",
}  # fmt: skip
"""The name for each of the `column_types` without parameters. The Parquet sink stores these with its positions."""
SQL_TYPES: Final = {
    "BOOLEAN": "bool", "INTEGER": "int32", "BIGINT": "int64", "DOUBLE": "double", "STRING": "string",
    "BYTES": "binary", "DATE": "date32", "TIME": "time64[us]", "TIMESTAMP": "timestamp[us]", "INTERVAL": "duration[us]",
}  # fmt: skip
_SHAPE_TYPES: Final = {
    "boolean": "bool", "int": "int32", "long": "int64", "ulong": "uint64", "double": "double", "bytes": "binary",
    "date": "date32", "time": "time64[us]", "local": "timestamp[us]", "timestamp": "timestamp[us, tz=UTC]",
}  # fmt: skip


def named_type(arrow: Any, name: str) -> Any:
    """Return the type for a name in one of the tables."""
    return arrow.timestamp("us", "UTC") if name == ARROW_TYPES["timestamptz"] else arrow.type_for_alias(name)


def decimal_type(arrow: Any, precision: int, scale: int) -> Any:
    """Return the narrower of the two decimal types that has this precision."""
    return (arrow.decimal128 if precision <= DECIMAL128_DIGITS else arrow.decimal256)(precision, scale)


def origin_types(arrow: Any) -> tuple[Any, Any, Any]:
    """Return the types of a record's partition, offset and timestamp."""
    return arrow.int32(), arrow.int64(), arrow.timestamp("ms", "UTC")


def shape_type(arrow: Any, shape: TypeShape, digits_min: int = 0) -> Any:
    """Return the type for a shape, whose decimals get at least `digits_min` digits. That of `any` is a string."""
    if shape.kind == "record":
        return arrow.struct(
            [(field.name, shape_type(arrow, field.shape, digits_min)) for field in shape.fields]
        )
    if shape.element is not None:
        element = shape_type(arrow, shape.element, digits_min)
        return arrow.list_(element) if shape.kind == "array" else arrow.map_(arrow.string(), element)
    if shape.kind != "decimal":
        return named_type(arrow, _SHAPE_TYPES.get(shape.kind, "string"))
    if not (precision := max(shape.precision or 0, digits_min)):
        return decimal_type(arrow, DECIMAL256_DIGITS, _ANY_SCALE)
    # Digits in excess of Arrow's limit come first from a scale above 38.
    scale = shape.scale or 0
    excess = max(precision - DECIMAL256_DIGITS, 0)
    return decimal_type(arrow, precision - excess, max(scale - excess, min(scale, _ANY_SCALE)))
