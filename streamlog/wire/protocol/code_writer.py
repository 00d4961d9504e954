"""The code generator that encoders and decoders share. It writes one function per message version.

Adjacent fixed-size fields, including the length prefixes of other fields, form a "run", which is handled by a
single `struct` call. Generated functions also need no branches for other versions. These are the two reasons
for generating code instead of interpreting the schema for every message.

    fixed(code, ...)   adds a number to the current run
    flush()            emits the run; required before variable-size data and before a branch ends
"""

from collections.abc import Callable
from struct import Struct
from typing import Any

CODES = {
    "int8": "b",
    "int16": "h",
    "uint16": "H",
    "int32": "i",
    "int64": "q",
    "float64": "d",
    "bool": "?",
    "uuid": "16s",
}
SHORT_MAX = 16  # arrays shorter than this use a precompiled Struct


class FunctionSource:
    """The source lines of one generated function, and the objects that they refer to."""

    def __init__(self, version: int, is_flexible: bool) -> None:
        self.version = version
        self.is_flexible = is_flexible
        self.lines: list[str] = []
        self.objects: dict[str, Any] = {}
        self.depth = 1
        self.names = 0
        self.run: list[tuple[str, str]] = []  # struct code, name or expression

    def line(self, text: str) -> None:
        """Append a line at the current indentation."""
        self.lines.append("    " * self.depth + text)

    def begin(self, text: str) -> None:
        """Append a line that opens a block."""
        self.line(text)
        self.depth += 1

    def end(self) -> None:
        """Flush the current run and close the innermost block."""
        self.flush()
        self.depth -= 1

    def flush(self) -> None:
        """Emit the code for the current run."""
        raise NotImplementedError

    def name(self, prefix: str = "v") -> str:
        """Return a unique variable name."""
        self.names += 1
        return f"{prefix}{self.names}"

    def keep(self, value: Any, prefix: str = "k") -> str:
        """Store `value` in the function's globals and return its name."""
        name = self.name(prefix)
        self.objects[name] = value
        return name

    def compiled(self, head: str) -> Callable[..., Any]:
        """Compile and return the function. `head` is its `def` line."""
        assert not self.run, f"fields were not flushed: {self.run}"
        exec("\n".join([head, *self.lines]), self.objects)
        function: Callable[..., Any] = self.objects[head.split("(")[0].removeprefix("def ")]
        return function


def numbers(code: str) -> list[Struct]:
    """Return Structs for arrays of 0 to SHORT_MAX - 1 numbers of one type."""
    return [Struct(f">{count}{code}") for count in range(SHORT_MAX)]
