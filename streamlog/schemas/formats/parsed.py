"""The interface that each schema format implements, and the limits that apply to all of them."""

from collections.abc import Sequence
from typing import Any, Final
lazy import json

from streamlog.errors.schemas import InvalidSchemaError
from streamlog.values.shapes import TypeShape

SCHEMA_BYTES_MAX: Final = 400_000
"""The size limit of a schema. Its escaped text must fit in one record of the default maximum size."""
NESTING_MAX: Final = 100
"""The limit for nested JSON objects and arrays in a schema. Protobuf has its own, lower limit."""

type Dependencies = tuple[tuple[str, str], ...]
"""The name and text of every schema that another depends on. Each follows its own dependencies."""


class Codec:
    """Converts the values of one type. The bytes exclude the schema id and Protobuf's message indexes."""

    has_ambiguous_unions = False
    """Whether a union has a record whose fields fit another branch too. Its values are decoded as `Branch`."""
    tagged_records: frozenset[str] = frozenset()
    """The records of unions whose JSON needs their name, because it could be written as another branch."""
    has_read_raw_values = False
    """Whether a time that Python cannot represent has been decoded, as its stored integer or fields."""

    @property
    def shape(self) -> TypeShape:
        """The type of the values."""
        raise NotImplementedError

    def encode(self, value: Any) -> bytes:
        """Validate and encode a plain value. Raise `Misfit` if it does not match the schema."""
        raise NotImplementedError

    def encode_json(self, document: Any) -> bytes:
        """Like `encode`, but for the result of `decode_exactly`, in which times and bytes are strings."""
        return self.encode(document)

    def decode(self, data: bytes, start: int) -> Any:
        """Decode `data[start:]`. Raise an exception if it is not exactly one value."""
        raise NotImplementedError

    def decode_all(self, column: Sequence[bytes], start: int, is_typed: bool) -> list[Any]:
        """Decode values that all have the same first `start` bytes. Raise an exception if any is invalid.

        If `is_typed` is true, strings and numbers in JSON are converted to the types of `shape`.
        """
        return [self.decode(data, start) for data in column]


class Parsed:
    """A valid schema.

    Attributes:
        type: "AVRO", "PROTOBUF" or "JSON".
        text: The form in which the registry stores the schema.
    """

    type: str
    text: str

    def validate(self) -> None:
        """Apply the checks that only a new schema must pass. Raise InvalidSchemaError if one fails."""

    def problems(self, writer: Any) -> list[str]:
        """Explain why this schema cannot read data written with another of its type. Empty if it can."""
        raise NotImplementedError

    def warnings(self, old: Any) -> list[str]:
        """Describe the compatible changes since an older version that alter the type or meaning of values."""
        return []

    def misreadings(self, old: Any) -> list[str]:
        """Return those of the `warnings` for which a stored value has another meaning than before."""
        return []

    def codec(self, indexes: tuple[int, ...] = ()) -> Codec:
        """Return the codec. For Protobuf, `indexes` selects the message, by default the first."""
        raise NotImplementedError


def loaded(text: str, what: str) -> Any:
    """Parse the JSON text of a schema. Raise InvalidSchemaError if it is malformed or nested too deeply."""
    too_deep = InvalidSchemaError(f"the {what} is nested more than {NESTING_MAX} levels deep")
    try:
        document = json.loads(text)
    except RecursionError:
        raise too_deep from None
    except ValueError as error:
        raise InvalidSchemaError(f"the {what} is not valid JSON: {error}") from None
    level = [document]
    for _ in range(NESTING_MAX + 1):
        containers = [
            container.values() if type(container) is dict else container
            for container in level
            if type(container) in (dict, list)
        ]
        if not containers:
            return document
        level = [child for container in containers for child in container]
    raise too_deep


def dumped(document: Any, sort_keys: bool = False) -> str:
    """Return JSON without whitespace."""
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False, sort_keys=sort_keys)


def at(path: str) -> str:
    """Name a position within a value, for a message about compatibility."""
    return f"field {path.removeprefix('.')!r}" if path else "the value"
