"""Check the keys and values that a user gives to a command or to the console against a topic's declarations."""

from collections.abc import Sequence

from streamlog.files.declared_input import DeclaredInput
from streamlog.record import Headers
from streamlog.values.described_values import UNDECODABLE, decoder_of
from streamlog.values.descriptions import Description, merged


class TypedInput:
    """The conversion of text to the keys or the values of one declared topic.

    Attributes:
        format: The declared format.
        is_checked: Whether the description shows what the format can hold, unlike that of bytes or of a schema.
        has_cells: Whether the rows of a CSV file get the declared types.
        rows: The conversion itself.
    """

    def __init__(
        self, topic: str, declarations: Sequence[Description], *, is_key: bool, has_cells: bool = False
    ) -> None:
        self._subject = f"topic {topic!r} cannot hold this {'key' if is_key else 'value'}"
        *encodings, encoding = (
            own.key if is_key else own.value for own in (*declarations, merged(declarations))
        )
        encoding = encoding or encodings[-1]
        assert encoding is not None
        self.format = encoding.format
        self._decode = decoder_of(encoding)
        self.is_checked = self._decode is not None
        self.has_cells = has_cells and bool(encoding.shape.fields or encoding.format == "msgpack")
        self.rows = DeclaredInput(topic, encoding, encodings, is_key=is_key, has_cells=self.has_cells)
        self._is_typed = encoding.types[0].kind != "any"

    def converted(self, data: bytes, headers: Headers = ()) -> bytes:
        """Return the bytes to store. Raise ValueError if no declared class could read them."""
        data = self.rows.fit(data, headers).data
        if not self._is_typed and self._decode is not None:
            try:
                self._decode(data)
            except UNDECODABLE as error:
                raise ValueError(f"{self._subject}: {data[:60]!r}: {error}") from None
        return data
