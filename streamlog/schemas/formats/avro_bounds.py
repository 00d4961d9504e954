"""Keep the cost of decoding an Avro value in proportion to its size.

Nulls and records take no bytes of their own, so a few bytes can declare a huge or endlessly nested value.
Most schemas rule that out. For the others, the data is walked and counted before fastavro builds the value.
"""

from typing import Any, Final, NamedTuple

from streamlog.schemas.formats.avro_names import CHILD, Named, definition_of

LEVELS_MAX: Final = 256
"""The limit for nested records. An array or map directly inside another one is a level too."""
VALUES_MAX: Final = 10_000
VALUES_PER_BYTE_MAX: Final = 10
"""The limit for the number of values is VALUES_MAX, plus this many for each byte."""
_SIZES: Final = {"null": 0, "boolean": 1, "float": 4, "double": 8}


class _Extent(NamedTuple):
    """A type's fixed number of nested values, their smallest size in bytes, and its deepest nesting."""

    values: int
    size: int
    levels: int


_UNBOUNDED: Final = _Extent(1, 1, LEVELS_MAX + 1)


class Bounds:
    """The limits for the data of one schema.

    Attributes:
        is_needed: Whether the schema allows data that exceeds a limit.
    """

    def __init__(self, root: Any, named: Named) -> None:
        self._root, self._named = root, named
        self._records: dict[str, _Extent] = {}
        self.is_needed = False
        for name in named:  # in the order of definition, which keeps the recursion shallow
            self._extent(name)
        if self._extent(root).levels > LEVELS_MAX:
            self.is_needed = True

    def _extent(self, node: Any, is_item: bool = False) -> _Extent:
        if isinstance(node, list):
            return _Extent(1, 1, max((self._extent(branch, is_item).levels for branch in node), default=0))
        definition = definition_of(node, self._named)
        kind = definition["type"]
        if kind in CHILD:
            item = self._extent(definition[CHILD[kind]], True)
            self.is_needed |= kind == "array" and not item.size
            return _Extent(1, 1, item.levels + is_item)
        if kind != "record":
            return _Extent(1, definition["size"] if kind == "fixed" else _SIZES.get(kind, 1), 0)
        if node not in self._records:
            self._records[node] = _UNBOUNDED  # for the fields that refer to it
            fields = [self._extent(field["type"]) for field in definition["fields"]]
            values, size = 1 + sum(field.values for field in fields), sum(field.size for field in fields)
            self.is_needed |= values > (size + 1) * VALUES_PER_BYTE_MAX // 2 - 1
            self._records[node] = _Extent(
                values, size, 1 + max((field.levels for field in fields), default=0)
            )
        return self._records[node]

    def check(self, data: bytes, start: int) -> None:
        """Raise ValueError if `data[start:]` exceeds a limit, or IndexError if it is truncated."""
        _Walk(self._named, data, start).skip(self._root, 0)


class _Walk:
    def __init__(self, named: Named, data: bytes, start: int) -> None:
        self._named, self._data, self._at = named, data, start
        self._values_left = VALUES_MAX + VALUES_PER_BYTE_MAX * (len(data) - start)

    def skip(self, node: Any, levels: int, is_item: bool = False) -> None:
        if type(node) is list:
            node = node[self._long()]
        definition = self._named.get(node) if type(node) is str else node
        kind = node if definition is None else definition["type"]
        self._values_left -= 1
        if self._values_left < 0:
            raise ValueError(
                f"the data declares more than {VALUES_MAX:,} values plus {VALUES_PER_BYTE_MAX} for each of its bytes"
            )
        if definition is None or not (kind == "record" or kind in CHILD):
            self._skip_scalar(kind, definition)
            return
        levels += kind == "record" or is_item
        if levels > LEVELS_MAX:
            raise ValueError(f"the data is nested more than {LEVELS_MAX} levels deep")
        if kind == "record":
            for field in definition["fields"]:
                self.skip(field["type"], levels)
            return
        while count := self._long():
            if count < 0:
                self._long()  # the size of the block
            for _ in range(abs(count)):
                if kind == "map":
                    self._skip_scalar("string", None)
                self.skip(definition[CHILD[kind]], levels, True)

    def _skip_scalar(self, kind: str, definition: Any) -> None:
        size = definition["size"] if kind == "fixed" else _SIZES.get(kind)
        if size is None:
            number = self._long()
            size = number if kind in ("string", "bytes") else 0
        self._at += size
        if size < 0 or self._at > len(self._data):
            raise IndexError

    def _long(self) -> int:
        number = 0
        for shift in range(0, 70, 7):
            byte = self._data[self._at]
            self._at += 1
            number |= (byte & 0x7F) << shift
            if byte < 0x80 and not number >> 64:
                return (number >> 1) ^ -(number & 1)
            if byte < 0x80:
                break
        raise IndexError
