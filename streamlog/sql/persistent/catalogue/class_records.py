"""Convert the records that SQL writes to a topic of `declare_topic`, so that its classes can read them."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Final

import msgspec

from streamlog.client.declarations.descriptions import declarations_of
from streamlog.errors import SerializationError
from streamlog.sql.formats.column_decoders import INVALID, json_or_string, json_value, plain
from streamlog.sql.functions.types import BIGINT, DOUBLE, SqlType, cast
from streamlog.values.described_values import BINARY_FORMATS, readable
from streamlog.values.descriptions import TEXT, Description
from streamlog.values.shapes import Misfit
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.reading.stored_keys import stored_keys
lazy from streamlog.values.exact_fits import key_test, value_test
lazy from streamlog.values.fitting import Fitted, RowFitter, way_to_write
lazy from streamlog.values.keys import NULL_KEY, text_of

FITTED_FORMATS: Final = ("json", *BINARY_FORMATS)


class TargetClass(msgspec.Struct, frozen=True):
    """The facts that a query stores about the class of its topic."""

    format: str
    """The format of the values."""
    key_fields: tuple[str, ...] = ()
    """The key columns that are also fields of the class."""
    keeps_keys: bool = False
    """Whether the query is older than the declaration, and so keeps the spelling of its existing keys."""


class ClassRecords:
    """The conversion of serialized keys and values to those of one topic's declarations."""

    def __init__(
        self, cluster: Cluster, topic: str, types: Mapping[str, SqlType], keeps_keys: bool = False
    ) -> None:
        """Read the declarations. For `keeps_keys`, see `TargetClass`."""
        self._cluster = cluster
        self._topic = topic
        self._types = types
        self._keeps_keys = keeps_keys
        self._load()

    def _load(self) -> None:
        self.declarations = declarations_of(self._cluster, self._topic)
        self._keys = RowFitter(
            self._topic, [declaration.key for declaration in self.declarations], is_key=True, is_sql=True
        )
        values = [declaration.value for declaration in self.declarations]
        self._values = RowFitter(self._topic, values, is_sql=True)
        self._floats = [
            name
            for name, type in self._types.items()
            if type == DOUBLE and "double" in self._values.kinds_at([name])
        ]
        newest = self.declarations[-1] if self.declarations else Description()
        self._key_test, self._value_test = key_test(newest.key), value_test(newest.value)

    def keys_fit(self, keys: list[bytes | None]) -> bool:
        """Return True only if `key` would accept all these keys as they are."""
        return self._key_test is not None and self._key_test([key for key in keys if key is not None])

    def values_fit(self, values: list[bytes | None]) -> bool:
        """Return True only if `value` would accept all these values as they are."""
        return self._value_test is not None and self._value_test(
            [value for value in values if value is not None]
        )

    def key(self, key: bytes) -> bytes:
        """Return a key as the topic's format spells it. Raises `SerializationError`."""
        return self._checked(self._fitted_key, key)

    def value(self, value: bytes) -> bytes:
        """Return a value as the topic's class reads it. Raises `SerializationError`."""
        return self._checked(self._fitted_value, value)

    def _checked(self, fit: Callable[[bytes], Fitted], data: bytes) -> bytes:
        known = self.declarations
        try:
            fitted = fit(data) if known else Fitted(data)
        except Misfit as error:
            self._load()  # A wider class may have been declared since the query started.
            if self.declarations != known:
                return self._checked(fit, data)
            if data == NULL_KEY:
                raise SerializationError(
                    "the group of NULL has no key in a declared topic; exclude it with WHERE, or name it with COALESCE"
                ) from None
            raise SerializationError(f"{error}. {way_to_write(fit == self._fitted_key)}") from None
        return fitted.data

    def _fitted_key(self, key: bytes) -> Fitted:
        """Fit a key that the query has computed as text, or has passed on in the format of its input."""
        encoding = self.declarations[-1].key
        if encoding is None or encoding.format not in ("text", *FITTED_FORMATS):
            return Fitted(key)
        if encoding.shape.kind == "long" and len(key) == 8 and key[0] in b"\0\xff":
            (given,) = plain([key], BIGINT, is_binary=True)
        elif encoding.format == "text":
            try:
                given = (key if encoding.outline() == TEXT else text_of(key)).decode()
            except UnicodeDecodeError:
                raise Misfit(
                    f"topic {self._topic!r} cannot hold this key: expected text, got {key!r:.60}"
                ) from None
        else:
            given = json_or_string(key if key.lstrip(b"-").isdigit() else readable(key, encoding))
        fitted = self._keys.fit(given)
        return Fitted(key) if self._keeps_keys and fitted.data != key and key in self._stored_keys else fitted

    @cached_property
    def _stored_keys(self) -> set[bytes | None]:
        return stored_keys(self._cluster, self._topic)

    def _fitted_value(self, value: bytes) -> Fitted:
        encoding = self.declarations[-1].value
        if encoding is None or encoding.format not in FITTED_FORMATS:
            return Fitted(value)
        if encoding.format == "json" and not self._values.is_typed:
            return Fitted(value)
        is_binary = encoding.format in BINARY_FORMATS and json_value(value) is INVALID
        if is_binary and readable(value, encoding) is not value:
            return Fitted(value)  # It has that format already, as with value_format='KAFKA'.
        row = json_or_string(value, is_exact=True)
        for name in self._floats if isinstance(row, dict) else ():
            if isinstance(row.get(name), str):  # The average of decimals has more digits than a DOUBLE.
                row[name] = cast(row[name], DOUBLE)
        if encoding.shape.kind == "map" and isinstance(row, dict) and None in row.values():
            with suppress(Misfit):
                return self._values.fit(row)
            row = {
                name: item for name, item in row.items() if item is not None
            }  # SQL reads a missing entry as NULL.
        return self._values.fit(row)
