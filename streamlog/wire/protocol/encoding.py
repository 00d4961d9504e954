"""Generate encoders: one Python function for each version of each message, created on first use.

Invariants of the generated code:
 1. `records` are not copied. The result is a list of buffers: the records, and the bytes between them.
 2. The values of `defaults | given` are unpacked into one variable per field. A missing field therefore takes
    its default, and an unknown field makes the unpacking raise.
 3. A tagged field is written only if it differs from its default. Fields that the version lacks are omitted.

A message that does not match the schema is a programming error, and `find_mismatch` identifies the field.

Sources: Kafka's protocol guide, "Protocol Primitive Types"; KIP-482 (tagged fields, compact lengths).
"""

from collections.abc import Callable
from struct import Struct, pack
from typing import Any

from streamlog.format.batch_v2 import unsigned_varint
from streamlog.wire.protocol.code_writer import CODES, SHORT_MAX, FunctionSource, numbers
from streamlog.wire.protocol.schema import Field

type Buffer = bytes | bytearray | memoryview
type Encode = Callable[[Any], list[Buffer]]
ONE_BYTE = [bytes([value]) for value in range(256)]


def compile_encoder(fields: tuple[Field, ...], version: int, is_flexible: bool) -> Encode:
    """Generate a function that encodes a dict with these fields."""
    source = Encoding(version, is_flexible)
    source.struct(fields, "value")
    return source.function()


def find_mismatch(fields: tuple[Field, ...], version: int, message: Any, path: str) -> str | None:
    """Describe the first part of `message` that does not match the fields, or return None."""
    if not isinstance(message, dict):
        return f"{path} is {type(message).__name__}, not a dict"
    if unknown := message.keys() - {field.name for field in fields}:
        return f"{path} has no field {sorted(unknown)[0]!r}; valid fields: {', '.join(field.name for field in fields)}"
    for field in fields:
        value, here = message.get(field.name, field.default), f"{path}.{field.name}"
        if not field.is_in(version) or (value is None and field.may_be_null(version)):
            continue
        if value is None:
            return f"{here} may not be None in version {version}"
        if field.is_array and not isinstance(value, (list, tuple)):
            return f"{here} is {type(value).__name__}, not a list"
        for index, element in enumerate(value if field.is_array else [value]):
            location = f"{here}[{index}]" if field.is_array else here
            if field.type == "struct":
                if found := find_mismatch(field.fields, version, element, location):
                    return found
            elif not _fits(field.type, element):
                return f"{location} is {element!r:.80}, which is not a valid {field.type}"
    return None


def _fits(kind: str, value: Any) -> bool:
    if kind == "string":
        return isinstance(value, str)
    if kind in ("bytes", "records"):
        return isinstance(value, (bytes, bytearray, memoryview, list, tuple))
    try:
        pack(">" + CODES[kind], value)
    except Exception:  # a custom __index__ can raise anything
        return False
    return kind != "uuid" or len(value) == len(bytes(16))


class Encoding(FunctionSource):
    """The generator of one encoder.

    In the generated code, `parts` holds the bytes written since the last `records` field, and `buffers` holds
    the finished output.
    """

    def function(self) -> Encode:
        """Compile the emitted lines into a function."""
        self.flush()
        self.line('buffers.append(b"".join(parts))')
        self.line("return buffers")
        self.lines[:0] = ["    buffers, parts = [], []", "    add = parts.append"]
        self.objects |= {"varint": unsigned_varint, "pack": pack, "one_byte": ONE_BYTE}
        return self.compiled("def encode(value):")

    def fixed(self, code: str, value: str) -> None:
        """Add a number to the current run of fixed-size fields. `value` is an expression."""
        self.run.append((code, value))

    def flush(self) -> None:
        if self.run:
            self.line(self.packed(self.run))
            self.run.clear()

    def packed(self, run: list[tuple[str, str]]) -> str:
        """Return the statement that packs and appends the numbers of a run."""
        codes = "".join(code for code, _ in run)
        if codes == "B":
            return f"add(one_byte[{run[0][1]}])"
        name = f"pack_{codes}".replace("?", "t")
        self.objects[name] = Struct(">" + codes).pack
        return f"add({name}({', '.join(value for _, value in run)}))"

    def length(self, code: str, value: str) -> None:
        """Emit code that writes a length or count (-1 for null), and flush the run."""
        if not self.is_flexible:
            self.fixed(code, value)
            self.flush()
            return
        short = self.packed([*self.run, ("B", f"{value} + 1")])
        long = f"{self.packed(self.run)}; " if self.run else ""
        self.line(f"if {value} < 127: {short}")
        self.line(f"else: {long}add(varint({value} + 1))")
        self.run.clear()

    def struct(self, fields: tuple[Field, ...], value: str) -> None:
        """Emit code that encodes the dict named `value`, with its tagged fields last."""
        defaults = self.keep({field.name: field.default for field in fields}, "defaults")
        present = [field for field in fields if field.is_in(self.version)]
        names = {field.name: self.name() if field in present else "_" for field in fields}
        if fields:
            self.line(f"{', '.join(names.values())}, = ({defaults} | {value}).values()")
        for field in present:
            if field.tag is None:
                self.field(field, names[field.name])
        if self.is_flexible:
            self.tagged([(field, names[field.name]) for field in present if field.tag is not None])

    def tagged(self, fields: list[tuple[Field, str]]) -> None:
        if not fields:
            self.fixed("B", "0")
            return
        defaults = {name: self.keep(field.default) for field, name in fields}
        # An omitted field is the default object itself, and an identity check is faster than a comparison.
        are_left_out = " and ".join(f"{name} is {default}" for name, default in defaults.items())
        self.line(f"if {are_left_out}: {self.packed([*self.run, ('B', '0')])}")
        self.begin("else:")
        self.flush()
        self.line("tags = []")
        for field, name in sorted(fields, key=lambda field: field[0].tag or 0):
            source = Encoding(self.version, self.is_flexible)
            source.field(field, "value")
            encode = self.keep(source.function())
            self.line(f"if {name} != {defaults[name]}: tags.append(({field.tag}, {encode}({name})[0]))")
        self.line("add(varint(len(tags)))")
        self.line("for tag, body in tags: add(varint(tag) + varint(len(body)) + body)")
        self.end()

    def field(self, field: Field, name: str) -> None:
        """Emit code that encodes the variable `name`."""
        may_be_null = field.may_be_null(self.version)
        if field.is_array:
            self.array(field, name, may_be_null)
        elif field.type == "struct":
            if may_be_null:
                self.fixed("b", f"-1 if {name} is None else 1")
                self.flush()
                self.begin(f"if {name} is not None:")
            self.struct(field.fields, name)
            if may_be_null:
                self.end()
        elif field.type == "records":
            self.records(name)
        elif field.type in CODES:
            if field.type == "uuid":
                self.line(f'assert len({name}) == 16, "{field.name} must be a uuid of 16 bytes"')
            self.fixed(CODES[field.type], name)
        else:
            self.text(field, name, may_be_null)

    def text(self, field: Field, name: str, may_be_null: bool) -> None:
        """Emit code that encodes a string or bytes."""
        encoded, length = self.name(), self.name("n")
        expression = f"{name}.encode()" if field.type == "string" else name
        if may_be_null:
            self.line(f"if {name} is None: {encoded}, {length} = b'', -1")
            self.line(f"else: {encoded} = {expression}; {length} = len({encoded})")
        else:
            self.line(f"{encoded} = {expression}")
            self.line(f"{length} = len({encoded})")
        self.length("h" if field.type == "string" else "i", length)
        self.line(f"add({encoded})")

    def records(self, name: str) -> None:
        """Emit code that adds records without copying them: None, one buffer or several."""
        chunks, length = self.name("chunks"), self.name("n")
        self.line(
            f"{chunks} = {name} if type({name}) in (list, tuple) else () if {name} is None else ({name},)"
        )
        self.line(f"{length} = -1 if {name} is None else sum(map(len, {chunks}))")
        self.length("i", length)
        self.begin(f"if {length} > 0:")
        self.line('buffers.append(b"".join(parts))')
        self.line("parts.clear()")
        self.line(f"buffers.extend({chunks})")
        self.end()

    def array(self, field: Field, name: str, may_be_null: bool) -> None:
        count = self.name("n")
        null = f"-1 if {name} is None else " if may_be_null else ""
        self.line(f"{count} = {null}len({name})")
        self.length("i", count)
        self.begin(f"if {count} > 0:")
        if field.type in CODES and field.type != "uuid":
            code = CODES[field.type]
            short = self.keep([number_format.pack for number_format in numbers(code)], "short")
            self.line(f"if {count} < {SHORT_MAX}: add({short}[{count}](*{name}))")
            self.line(f'else: add(pack(f">{{{count}}}{code}", *{name}))')
        else:
            element = self.name()
            self.begin(f"for {element} in {name}:")
            if field.type == "struct":
                self.struct(field.fields, element)
            else:
                element_field = Field(field.name, field.type, False, field.versions, None, None, None, ())
                self.field(element_field, element)
            self.end()
        self.end()
