"""Convert the rows of a built-in source, so that the classes of a declared topic can read them. Reject any other row."""

from collections.abc import Callable, Container
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from streamlog.errors import SerializationError
from streamlog.files.change_headers import is_change, is_truncation
from streamlog.files.column_types import HEADER, NATIVE_HEADER
from streamlog.files.declared_input import DeclaredInput
from streamlog.files.json_paths import fields_of, scalar
from streamlog.record import Headers, Record
from streamlog.values.described_values import UNDECODABLE, decoder_of
from streamlog.values.descriptions import Description, Encoding, type_name
from streamlog.values.fitting import Fitted, way_to_write


class DeclaredRows:
    """The conversion to the declared keys and values of one topic.

    Attributes:
        holds_rows: Whether the declared values can have fields, unlike text or bytes.
        has_fields: Whether the declaration names the fields, as a class does.
        kind_of: Returns the kind of the field that a column fills, or `"any"`.
        check_header: Raises an error if the columns of a file seem to miss a field.
    """

    def __init__(
        self,
        topic: str,
        key: Encoding,
        value: Encoding,
        declarations: list[Description],
        kept_keys: Callable[[], Container[bytes | None]] | None,
    ) -> None:
        """Prepare the conversion. `kept_keys` returns the stored keys whose spelling must not change."""
        self.declarations = declarations
        self._kept_keys = kept_keys
        self.holds_rows = value.format in ("json", "msgpack")
        self.has_fields = bool(value.shape.fields)
        values = [declaration.value for declaration in declarations]
        self._keys = DeclaredInput(topic, key, [declaration.key for declaration in declarations], is_key=True)
        self._cells = DeclaredInput(topic, value, values, has_cells=True)
        self.kind_of = self._cells.kind_of if value.shape.fields else lambda column: "any"
        self._documents = DeclaredInput(topic, value, values)
        self.check_header = self._documents.check_header
        self._fields = value.shape.fields
        self._decode = decoder_of(value)
        self._keeps_types = not self._fields and value.format != "msgpack"
        self._has_plain_keys = self.holds_rows and key.format in ("text", "int64")
        self._has_scalar_keys = key.shape.kind not in ("any", "string", "bytes", "record", "map")

    def convert(self, record: Record, has_cells: bool) -> Record:
        """Return a record in the declared formats. Raise SerializationError if it does not fit them.

        `has_cells` says that its fields are text, as in a CSV file.
        """
        key = record.key
        value = record.value
        headers = record.headers
        if is_truncation(headers):
            return record
        values = self._cells if has_cells else self._documents
        try:
            key = None if key is None else self._key(key, is_change(headers))
            value = None if value is None else self._value(values, value, headers)
        except UNDECODABLE as error:
            raise SerializationError(f"a row does not fit the topic's declaration: {error}") from None
        if not self._keeps_types:
            headers = tuple(header for header in headers if header[0] not in (HEADER, NATIVE_HEADER))
        return replace(record, key=key, value=value, headers=headers)

    def _key(self, key: bytes, has_columns: bool) -> bytes:
        column = key
        if has_columns and (self._has_plain_keys or self._has_scalar_keys):
            with suppress(ValueError, msgspec.DecodeError):  # unless the key is an object with one column
                [cell] = fields_of(key).values()
                column = str(scalar(cell)).encode()
        fitted = self._fit(self._keys, column, ()).data
        if self._kept_keys is None:
            return fitted
        given = self._keys.unchecked(column if self._has_plain_keys else key) if self.holds_rows else key
        return given if given != fitted and given in self._kept_keys() else fitted

    def _value(self, values: DeclaredInput, value: bytes, headers: Headers) -> bytes:
        fitted, doubt = self._fit(values, value, headers)
        if doubt:
            self._check_columns(fitted)
        return fitted

    def _fit(self, part: DeclaredInput, data: bytes, headers: Headers) -> Fitted:
        try:
            return part.fit(data, headers)
        except UNDECODABLE as error:
            raise ValueError(f"{error}. {way_to_write(part is self._keys)}") from None

    def _check_columns(self, value: bytes) -> None:
        """Raise ValueError for a missing column or text for a number, even if a validator might accept the row."""
        if not self._fields or self._decode is None:
            return
        row = self._decode(value)
        if not isinstance(row, dict):
            raise ValueError("it is not an object")
        for field in self._fields:
            if field.is_required and field.name not in row:
                raise ValueError(f"it has no column {field.name!r}, only {', '.join(row):.200}")
            if field.shape.kind in ("long", "double", "boolean") and isinstance(row.get(field.name), str):
                raise ValueError(
                    f"{field.name!r} is {row[field.name]!r:.40}, but its type is {type_name(field.shape)}"
                )
