"""The bytecode of an application's functions."""

import dis
from collections.abc import Iterator
from types import CodeType


def instructions_of(code: CodeType) -> Iterator[dis.Instruction]:
    """Yield the instructions of some code, and of the lambdas and comprehensions in it."""
    for instruction in dis.get_instructions(code):
        yield instruction
        if isinstance(instruction.argval, CodeType):
            yield from instructions_of(instruction.argval)
