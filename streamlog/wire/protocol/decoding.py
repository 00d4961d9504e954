"""Generate decoders: one Python function for each version of each message, created on first use.

Invariants of the generated code:
 1. The position only increases, so a single check at the end (`at > size`) detects truncated input. Until
    then, a slice past the end just comes out short, while reading a number past the end raises.
 2. An array is rejected before any allocation if the remaining bytes cannot hold its elements.
 3. A tagged field must fill exactly its declared length. Unknown tags are skipped.
 4. Fields that the version lacks are present in the result, with their defaults.
 5. The arrays of a message hold at most ELEMENTS_MAX elements in total. An element can take just a few
    bytes on the wire, but costs microseconds and hundreds of bytes once decoded.

Malformed input raises ValueError, IndexError or struct.error, which `codec` converts to one error type.

Sources: Kafka's protocol guide, "Protocol Primitive Types"; KIP-482 (tagged fields, compact lengths).
"""

from collections.abc import Callable, Mapping
from struct import Struct, calcsize, unpack_from
from typing import Any

from streamlog.config.option_rules import NAME_BYTES_MAX
from streamlog.wire.protocol.code_writer import CODES, SHORT_MAX, FunctionSource, numbers
from streamlog.wire.protocol.schema import Field

type Decode = Callable[[Any, int], tuple[Any, int]]  # (data, position) -> (value, position after it)
VARINT_BYTES_MAX = 5
ELEMENTS_MAX = 250_000
"""The limit on array elements per message. It exceeds the maximum number of partitions of a topic."""


def compile_decoder(fields: tuple[Field, ...], version: int, is_flexible: bool) -> Decode:
    """Generate a function that decodes a struct with these fields into a dict."""
    source = Decoding(version, is_flexible)
    return source.function(source.struct(fields))


def read_varint(data: Any, at: int, first: int) -> tuple[int, int]:
    """Finish reading an unsigned varint after its first byte. Return the value and the end position."""
    value, shift = first & 0x7F, 7
    while first > 0x7F:
        if shift >= 7 * VARINT_BYTES_MAX:
            raise ValueError(f"varint is longer than {VARINT_BYTES_MAX} bytes")
        first = data[at]
        at += 1
        value |= (first & 0x7F) << shift
        shift += 7
    return value, at


def read_string_length(data: Any, at: int, first: int) -> tuple[int, int]:
    """Read a compact string's length like `read_varint`. As in Kafka, it must still fit in an int16."""
    length, at = read_varint(data, at, first)
    if length > NAME_BYTES_MAX + 1:
        raise ValueError(f"a string of {length - 1} bytes exceeds the limit of {NAME_BYTES_MAX} bytes")
    return length, at


def read_tags(data: Any, at: int, count: int, known: Mapping[int, Decode]) -> tuple[dict[int, Any], int]:
    """Read tagged fields. Return the values of the `known` ones by tag, and the end position."""
    found = {}
    if count > 0x7F:
        count, at = read_varint(data, at, count)
    for _ in range(count):
        tag, at = read_varint(data, at + 1, data[at])
        length, at = read_varint(data, at + 1, data[at])
        end = at + length
        if end > len(data):
            raise ValueError(f"tagged field {tag} has {length} bytes, but only {len(data) - at} remain")
        if tag in known:
            found[tag], at = known[tag](data, at)
            if at != end:
                raise ValueError(f"tagged field {tag} does not fill its {length} bytes")
        at = end
    return found, at


def raise_null(name: str) -> None:
    """Raise the error for a null in a field that is not nullable in this version."""
    raise ValueError(f"{name} must not be null")


def raise_bad_count(name: str, count: int, remaining: int) -> None:
    """Raise the error for an array whose count does not fit into the remaining bytes."""
    raise ValueError(f"{name} has {count} elements, but only {max(remaining, 0)} bytes remain")


def raise_too_many(name: str) -> None:
    """Raise the error for an array that takes the message over ELEMENTS_MAX."""
    raise ValueError(f"{name} exceeds the limit of {ELEMENTS_MAX} array elements per message")


class Decoding(FunctionSource):
    """The generator of one decoder.

    Methods that read a field return an expression for its value, which is valid once the current run of
    fixed-size fields is flushed (see `code_writer`).
    """

    def function(self, value: str) -> Decode:
        """Compile a function that returns the expression `value`."""
        self.flush()
        self.line(f"return {value}, at")
        self.objects |= {
            "read_varint": read_varint,
            "read_string_length": read_string_length,
            "read_tags": read_tags,
            "raise_null": raise_null,
            "raise_bad_count": raise_bad_count,
            "raise_too_many": raise_too_many,
            "unpack_from": unpack_from,
        }
        self.lines.insert(0, f"    size, left = len(data), {ELEMENTS_MAX}")
        return self.compiled("def decode(data, at):")

    def fixed(self, code: str) -> str:
        """Add a number to the current run of fixed-size fields, and return its variable name."""
        name = self.name()
        self.run.append((code, name))
        return name

    def flush(self) -> None:
        codes = "".join(code for code, _ in self.run)
        if codes == "B":
            self.line(f"{self.run[0][1]} = data[at]")
            self.line("at += 1")
        elif codes:
            unpack = f"unpack_{codes}".replace("?", "t")
            self.objects[unpack] = Struct(">" + codes).unpack_from
            self.line(f"{', '.join(name for _, name in self.run)}, = {unpack}(data, at)")
            self.line(f"at += {calcsize('>' + codes)}")
        self.run.clear()

    def length(self, code: str) -> str:
        """Emit code that reads a length or count, and return its variable name.

        A negative value means null. `code` is "h" for strings and "i" for everything else.
        """
        if not self.is_flexible:
            name = self.fixed(code)
            self.flush()
            return name
        name = self.fixed("B")
        self.flush()
        read = "read_string_length" if code == "h" else "read_varint"
        self.line(f"if {name} > 127: {name}, at = {read}(data, at, {name})")
        self.line(f"{name} -= 1")
        return name

    def struct(self, fields: tuple[Field, ...]) -> str:
        """Emit code that reads a struct, tagged fields last, and return an expression for its dict."""
        values = {}
        for field in fields:
            if field.tag is None or not field.is_in(self.version):
                values[field.name] = self.field(field) if field.is_in(self.version) else repr(field.default)
        if self.is_flexible:
            values |= self.tagged([field for field in fields if field.name not in values])
        return "{" + ", ".join(f"{field.name!r}: {values[field.name]}" for field in fields) + "}"

    def tagged(self, fields: list[Field]) -> dict[str, str]:
        known = {}
        for field in fields:
            source = Decoding(self.version, self.is_flexible)
            known[field.tag] = source.function(source.field(field))
        count = self.fixed("B")
        self.flush()
        found = self.name("found")
        self.line(f"if {count}: {found}, at = read_tags(data, at, {count}, {self.keep(known)})")
        if fields:
            self.line(f"else: {found} = {{}}")
        return {field.name: f"{found}.get({field.tag}, {field.default!r})" for field in fields}

    def field(self, field: Field) -> str:
        """Emit code that reads a field of this version, and return an expression for its value."""
        if not field.is_array and field.type in CODES:
            return self.fixed(CODES[field.type])
        if not field.is_array and field.type == "struct" and not field.may_be_null(self.version):
            return self.struct(field.fields)
        name = self.name()
        if field.is_array:
            count = self.length("i")
            self.begin(f"if {count} >= 0:")
            self.array(field, name, count)
        elif field.type == "struct":
            marker = self.fixed("b")
            self.flush()
            self.begin(f"if {marker} >= 0:")
            value = self.struct(field.fields)
            self.flush()
            self.line(f"{name} = {value}")
        else:
            length = self.length("h" if field.type == "string" else "i")
            self.begin(f"if {length} >= 0:")
            self.line(f"end = at + {length}")
            expressions = {"string": 'str(data[at:end], "utf-8")', "bytes": "bytes(data[at:end])"}
            self.line(f"{name} = {expressions.get(field.type, 'memoryview(data)[at:end]')}")
            self.line("at = end")
        self.end()
        null = f"{name} = None" if field.may_be_null(self.version) else f"raise_null({field.name!r})"
        self.line(f"else: {null}")
        return name

    def array(self, field: Field, name: str, count: str) -> None:
        """Emit code that reads `count` elements into the list `name`."""
        element_bytes_min = self.bytes_min(field, as_element=True)
        self.line(f"if {count} * {element_bytes_min} > size - at:")
        self.line(f"    raise_bad_count({field.name!r}, {count}, size - at)")
        self.line(f"left -= {count}")
        self.line(f"if left < 0: raise_too_many({field.name!r})")
        if field.type in CODES and field.type != "uuid":
            code = CODES[field.type]
            short = self.keep([number_format.unpack_from for number_format in numbers(code)], "short")
            self.line(f"if {count} < {SHORT_MAX}: {name} = list({short}[{count}](data, at))")
            self.line(f'else: {name} = list(unpack_from(f">{{{count}}}{code}", data, at))')
            self.line(f"at += {count} * {element_bytes_min}")
            return
        self.line(f"{name} = []")
        self.begin(f"for _ in range({count}):")
        if field.type == "struct":
            value = self.struct(field.fields)
        else:
            value = self.field(Field(field.name, field.type, False, field.versions, None, None, None, ()))
        self.flush()
        self.line(f"{name}.append({value})")
        self.end()

    def bytes_min(self, field: Field, as_element: bool = False) -> int:
        """Return the minimum encoded size of a field, or of one of its elements."""
        if field.is_array and not as_element:
            return 1 if self.is_flexible else 4
        if field.type == "struct":
            if field.may_be_null(self.version) and not as_element:
                return 1
            inner = [child for child in field.fields if child.is_in(self.version) and child.tag is None]
            return max(1, sum(map(self.bytes_min, inner)) + self.is_flexible)
        if field.type in CODES:
            return calcsize(">" + CODES[field.type])
        return 1 if self.is_flexible else 2 if field.type == "string" else 4
