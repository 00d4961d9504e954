"""Prepare partials for a repartition topic, whose records are MessagePack, so that they keep their types."""

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from streamlog.streams.rows.formats import Format, Tagged, format_of
from streamlog.streams.rows.typedefs import Partial
from streamlog.streams.steps.aggregates.composite import Aggregates, Columns

PARTIAL_BYTES_MAX: Final = 64 * 1024
"""A larger partial is repartitioned in several records, if its aggregates can split it."""
_TAGGED_CODE: Final = 1
"""The MessagePack extension type of a partial in its tagged form."""


class PartialCodec:
    """Converts the partials of one step to and from the form in which they are repartitioned."""

    def __init__(self, aggregates: Aggregates) -> None:
        self._aggregates = aggregates
        self._msgpack = format_of("msgpack", "value", "").exact

    def are_plain(self, partials: Columns) -> bool:
        """Return whether MessagePack preserves these partials as they are, so that they need no packing."""
        return not self._aggregates.sent_typed and not isinstance(self._msgpack.encode([partials]), Tagged)

    def packed(self, partial: Partial) -> Any:
        """Return a partial in a form that MessagePack preserves, or raise SerializationError."""
        if partial is None or type(partial) is float or (type(partial) is int and partial.bit_length() < 64):
            return partial
        if self._aggregates.sent_typed:
            partial = self._converted(partial, lambda format, values: format.encode(values))
        data = self._msgpack.encode_one(partial if self._aggregates.is_single else list(partial)) or b""
        return msgspec.msgpack.Ext(_TAGGED_CODE, data) if data.startswith(b"\xc1") else msgspec.Raw(data)

    def pieces(self, partial: Partial) -> list[Any]:
        """Pack a partial, splitting it into several if it is too large for one record."""
        packed, parts = self.packed(partial), self._aggregates.parts
        data: Any = packed.data if type(packed) is msgspec.msgpack.Ext else packed
        if type(data) not in (bytes, msgspec.Raw) or len(data) <= PARTIAL_BYTES_MAX:
            return [packed]
        if self._aggregates.is_single:
            front, back = parts[0].split(partial)
        else:
            pairs = zip(parts, partial, strict=True)
            front, back = zip(
                *[(None, None) if partial is None else part.split(partial) for part, partial in pairs],
                strict=True,
            )
            back = None if all(value is None for value in back) else back
        return [packed] if back is None else self.pieces(front) + self.pieces(back)

    def unpacked(self, partial: Any, conversions: Sequence[Callable[[Partial], Partial]] = ()) -> Partial:
        """Return the partial for a result of `packed` that has been through MessagePack.

        `conversions` are applied in order if an earlier version of the step has written it.
        """
        if type(partial) is msgspec.msgpack.Ext and partial.code == _TAGGED_CODE:
            partial = self._msgpack.decode_one(bytes(partial.data))
        for convert in conversions:
            partial = convert(partial)
        if partial is None or not self._aggregates.sent_typed:
            return partial
        return self._converted(partial, lambda format, values: format.decode(values))

    def _converted(self, partial: Any, convert: Callable[[Format, list[Any]], list[Any]]) -> Any:
        """Encode or decode the values in a partial that are sent in the input's format."""
        aggregates = self._aggregates
        assert aggregates.input_format is not None
        format, row = aggregates.input_format.exact, [partial] if aggregates.is_single else list(partial)
        for index, (part, value) in enumerate(zip(aggregates.parts, row, strict=True)):
            if value is not None and part in aggregates.sent_typed:
                row[index] = list(convert(format, value)) if part.holds == 2 else convert(format, [value])[0]
        return row[0] if aggregates.is_single else row
