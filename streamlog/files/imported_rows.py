"""Read the rows that were imported before their topic was declared, as if they had been imported afterwards.

Only records with the headers of an import are converted, so a class is as strict as before with all others. A row
that the class reads as it is stays as it is, unless the class would misread it.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import msgspec

from streamlog.files.column_types import HEADER, NATIVE_HEADER, types_of
from streamlog.record import Headers
from streamlog.values.descriptions import Encoding
lazy from streamlog.files.declared_input import DeclaredInput
lazy from streamlog.values.fitting import letters_of

IMPORT_HEADERS: Final = frozenset({HEADER, NATIVE_HEADER, "file", "__op"})
"""Each imported row has one of these. Rows that hold only strings have no types."""


class ImportedRows:
    """The reader of one topic's imported rows. `has_import` tells whether an import has described the topic."""

    def __init__(
        self, topic: str, encoding: Encoding, decode: Callable[[bytes], Any], has_import: Callable[[], bool]
    ) -> None:
        self._topic = topic
        self._encoding = encoding
        self._decode = decode
        self._has_import = has_import
        self._kinds = {field.name: field.shape.kind for field in encoding.shape.fields}

    @cached_property
    def _letters(self) -> set[str]:
        return set(map(letters_of, self._kinds))

    def decode(self, data: bytes, headers: Headers) -> Any:
        """Decode the value of a record."""
        return self._read(data, headers)[1]

    def converted(self, data: bytes | None, headers: Headers) -> tuple[bytes | None, Headers]:
        """Return a record's value and headers in a form that the class decodes, or else unchanged."""
        if data is not None and not IMPORT_HEADERS.isdisjoint(dict(headers)):
            with suppress(ValueError, TypeError):
                if (fitted := self._read(data, headers)[0]) is not data:
                    return fitted, tuple(header for header in headers if header[0] != HEADER)
        return data, headers

    def _read(self, data: bytes, headers: Headers) -> tuple[bytes, Any]:
        names = dict(headers)
        if HEADER in names and self._is_misread(headers):
            with suppress(ValueError):  # a validator may expect the text of the file
                return self._fitted(data, headers)
        try:
            return data, self._decode(data)
        except ValueError:
            if not IMPORT_HEADERS.isdisjoint(names):
                with suppress(ValueError):
                    return self._fitted(data, headers)
            raise

    def _is_misread(self, headers: Headers) -> bool:
        """Return whether a class could take "1.234" for a fraction, or miss a column in another spelling.

        The results of a stream keep the headers of its input, so this is asked only in the topic of an import.
        """
        types = types_of(headers)
        is_at_risk = types is not None and any(
            spec.endswith(":,") and self._kinds[name] in ("long", "double", "decimal")
            if name in self._kinds
            else letters_of(name) in self._letters
            for name, spec in types.specs.items()
        )
        return is_at_risk and self._has_import()

    def _fitted(self, data: bytes, headers: Headers) -> tuple[bytes, Any]:
        cells = msgspec.json.decode(data, type=dict).values()
        has_cells = dict(headers).keys().isdisjoint(("__op", NATIVE_HEADER)) and all(
            isinstance(cell, (str, type(None))) for cell in cells
        )
        fitted = self._inputs[has_cells or HEADER in dict(headers)].fit(data, headers).data
        return fitted, self._decode(fitted)

    @cached_property
    def _inputs(self) -> dict[bool, Any]:
        return {
            has_cells: DeclaredInput(
                self._topic, self._encoding, [self._encoding], has_cells=has_cells, is_reader=True
            )
            for has_cells in (False, True)
        }
