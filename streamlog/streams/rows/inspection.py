"""Inspect the bytecode of an application's functions. Each answer errs on the side that is stated."""

import builtins
import dis
from types import FunctionType
from typing import Final

from streamlog.values.bytecode import instructions_of

_READING: Final = {
    *("abs", "max", "min", "round", "sorted", "sum"),
    *("all", "any", "bool", "float", "int", "isinstance", "len", "print", "repr", "str"),
}
"""The built-in functions that do not change their arguments. A method of any name may be a user's own."""
_CHANGING: Final = ("STORE_SUBSCR", "STORE_ATTR", "STORE_SLICE", "DELETE_SUBSCR", "DELETE_ATTR")


def _is_in_place(step: dis.Instruction) -> bool:
    return step.opname.startswith("INPLACE_") or (step.opname == "BINARY_OP" and step.argrepr.endswith("="))


def may_change_arguments(function: object) -> bool:
    """Return False only if a function certainly leaves its arguments as they are."""
    if not isinstance(function, FunctionType):
        return not any(function is getattr(builtins, name, None) for name in _READING)
    steps = list(instructions_of(function.__code__))
    if any(step.opname in _CHANGING or _is_in_place(step) for step in steps):
        return True
    if not any(step.opname.startswith("CALL") and "INTRINSIC" not in step.opname for step in steps):
        return False
    harmless = _READING - function.__globals__.keys()
    named = (step for step in steps if step.opcode in dis.hasname)
    has_others = function.__closure__ or function.__defaults__ or function.__kwdefaults__
    return bool(has_others) or any(
        step.opname != "LOAD_GLOBAL" or step.argval not in harmless for step in named
    )
