"""The arguments of `find`: their check, the rule for a match, and the conditions that the map and the broker get."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import Any, get_args, get_origin, is_typeddict

import msgspec

from streamlog.broker.requests.commits import FieldValue
from streamlog.client import serde
from streamlog.client.reading.record_decoder import RecordDecoder, records_in
from streamlog.client.topics.value_maps import IRREGULAR, Selector
from streamlog.errors import ConfigError, DeserializationError
from streamlog.errors.wording import did_you_mean
from streamlog.values.class_fields import (
    ATTRS,
    NO_DEFAULT,
    ClassField,
    declared_fields,
    fields_of_class,
    has_fields,
)
from streamlog.values.field_values import can_hold
from streamlog.values.foreign_types import union_members
from streamlog.values.pydantic_aliases import config_of
from streamlog.values.stored_fields import has_other_names, is_read_as_stored, stored_form
lazy from streamlog.columns import Columns
lazy from streamlog.record import Record

_ABSENT = sentinel("_ABSENT")
"""The field of a row that is not an object, or that is another member of a union."""


def field_of(row: Any, name: str) -> Any:
    """Return a top-level field of a decoded row. One that a JSON object lacks is None."""
    if isinstance(row, dict):
        return row.get(name)
    return _ABSENT if type(row) in (str, int, float, bool, list) else getattr(row, name, _ABSENT)


def _is_hashable(of_type: object) -> bool:
    """Return whether a type can name a map. `Annotated` with a dict, for example, cannot."""
    try:
        return of_type in {of_type}
    except TypeError:
        return False


class RowFields:
    """The fields of a table's declared type."""

    def __init__(self, decoder: RecordDecoder) -> None:
        self.decoder = decoder
        codec = decoder.formats.value
        of_type = getattr(codec, "of_type", None) or getattr(getattr(codec, "model", None), "cls", None)
        scalars: dict[Any, type] = {serde.STR.name: str, serde.BYTES.name: bytes, serde.INT64.name: int}
        self._classes = union_members(of_type or scalars.get(codec.name, Any))
        self._is_open = False
        """Whether rows can have any field."""
        self._fields: dict[str, list[ClassField]] = {}
        for member in self._classes:
            self._add(get_origin(member) or member)
        self.format = codec.name.partition("(")[0] if not decoder.may_block else ""
        self.identity = codec.name, of_type if of_type and _is_hashable(of_type) else codec.deserialize
        """Equal for handles that decode rows alike."""

    def _add(self, cls: Any) -> None:
        if has_fields(cls):
            fields = [field for field in fields_of_class(cls) if field.attribute]
            self._is_open |= hasattr(cls, "model_fields") and config_of(cls).get("extra") == "allow"
        else:
            fields = [ClassField(name, name, Any, NO_DEFAULT) for name in declared_fields(cls, ATTRS)]
            self._is_open |= cls in (Any, object) or (isinstance(cls, type) and issubclass(cls, Mapping))
        for field in fields:
            self._fields.setdefault(field.attribute, []).append(field)

    def check(self, name: str, value: Any) -> None:
        """Raise ConfigError unless a row can have a field that equals a value."""
        topic, fields = self.decoder.topic, self._fields.get(name)
        if fields is None:
            if self._is_open:
                return
            known = f"; its fields are {', '.join(self._fields)}" if self._fields else ", or any other"
            message = f"the rows of {topic!r} have no field {name!r}{known}{did_you_mean(name, self._fields)}"
            raise ConfigError(message, option=name, value=value, allowed=list(self._fields), is_mistake=True)
        is_possible = any(can_hold(field.annotation, value, field.metadata) for field in fields)
        if not is_possible and not self._is_enum_value(value):
            annotation = fields[0].annotation
            expected = annotation.__name__ if isinstance(annotation, type) else str(annotation)
            raise ConfigError(
                f"find() cannot match {name}={value!r:.80}, because that field of {topic!r} is {expected}",
                option=name,
                value=value,
                allowed=expected,
            )

    def _is_enum_value(self, value: Any) -> bool:
        """Return whether a model may hold a value in place of an enum's member."""
        models = [cls for cls in self._classes if hasattr(cls, "model_fields")]
        return isinstance(value, str | int) and any(config_of(cls).get("use_enum_values") for cls in models)

    def stored_value(self, name: str, value: Any) -> FieldValue | None:
        """Return the condition by which the broker recognizes the rows that do not match, if it can."""
        if self.format not in ("json", "msgpack") or len(self._classes) != 1:
            return None
        [cls] = self._classes
        if cls in (Any, dict) or (get_origin(cls) is dict and get_args(cls)[0] is str):
            field = ClassField(name, name, get_args(cls)[1] if get_args(cls) else Any, None)
        elif name in self._fields and has_fields(cls) and is_read_as_stored(cls, name):
            [field] = self._fields[name]
        else:
            return None
        stored = None if value is None else stored_form(value, field.annotation)
        if stored is None and value is not None:
            return None
        default = None if is_typeddict(cls) else field.default
        default = default.value if isinstance(default, Enum) else default
        is_other = (default is None) != (stored is None) or (
            type(default) is type(stored) and default != stored
        )
        may_be_missing = default is NO_DEFAULT or not is_other or has_other_names(cls, field)
        return FieldValue(
            self.format, field.name, type(stored).__name__, msgspec.to_builtins(stored), may_be_missing
        )


class FieldSearch:
    """One call of `find`."""

    def __init__(self, row_fields: RowFields, fields: Mapping[str, Any]) -> None:
        """Raise ConfigError if the fields are invalid."""
        if not fields:
            message = "find() needs at least one field, as in find(city='Oslo'); for all rows, use items()"
            raise ConfigError(message, is_mistake=True)
        self._row_fields = row_fields
        self._fields = fields
        self.selectors: list[Selector] = []
        for name, value in fields.items():
            row_fields.check(name, value)
            with suppress(TypeError):  # a map cannot find a list, for example
                decode = partial(_column_of, row_fields.decoder, name)
                self.selectors.append(Selector((row_fields.identity, name), decode, {value}))

    def matches(self, row: Any) -> bool:
        """Return whether a decoded row has all the values."""
        return all(field_of(row, name) == value for name, value in self._fields.items())

    def may_match(self, record: Record) -> bool:
        """Return whether a stored record matches, or cannot be decoded."""
        try:
            return record.value is not None and self.matches(self._row_fields.decoder.value_of(record, ""))
        except DeserializationError:
            return True

    def stored_values(self) -> list[FieldValue]:
        """Return the conditions that the broker can check. A row that fails one of them does not match."""
        values = (self._row_fields.stored_value(name, value) for name, value in self._fields.items())
        return [value for value in values if value is not None]


def _column_of(decoder: RecordDecoder, name: str, part: Columns) -> Sequence[Any]:
    """Decode one field of some rows. An unreadable row is a candidate for any value, so `find` raises like `items`."""
    if len(part.offsets) > 1 and (rows := decoder.decoded_batch(part)) is not None:
        return [field_of(row.value, name) for row in rows]
    values = []
    for record in records_in(part):
        try:
            values.append(field_of(decoder.decoded(record, "").value, name))
        except DeserializationError:
            values.append(IRREGULAR)
    return values
