"""Notice whether a call reads the environment, a file, the clock or a random number.

Its code does not show that, because the read may be in any method, constructor or validator that it reaches. The
call is therefore observed with a profile function.
"""

import io
import os
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from streamlog.runtime.profiling import profiled_call

_SYSTEM_MODULES: Final = ("posix", "nt", "io", "_io", "pwd", "time")
_PATH_FUNCTIONS: Final = ("fspath", "_path_normpath", "_path_splitroot", "_path_splitroot_ex")
"""The functions of those modules that only work on the text of a path."""
_VARYING_METHODS: Final = ("now", "utcnow", "today", "random", "getrandbits")
_FILES: Final = (io.FileIO, io.BufferedReader, io.BufferedRandom, io.TextIOWrapper)
_ENVIRONMENT: Final = type(os.environ)
_ENVIRONMENT_READERS: Final = [
    getattr(getattr(_ENVIRONMENT, name), "__code__", None) for name in ("__getitem__", "__iter__")
]


def observed_call(function: Callable[[], Any]) -> tuple[Any, bool]:
    """Call a function. Return its result, and whether it has read one of those sources."""
    has_read = False

    def observe(frame: FrameType, event: str, called: Any) -> None:
        nonlocal has_read
        if event == "call":
            has_read |= frame.f_code in _ENVIRONMENT_READERS
        elif event == "c_call":
            has_read |= _is_system_call(called)

    result = profiled_call(function, observe)
    return result, has_read


def _is_system_call(function: Any) -> bool:
    if isinstance(getattr(function, "__self__", None), _FILES) or function.__name__ in _VARYING_METHODS:
        return True
    return (
        getattr(function, "__module__", None) in _SYSTEM_MODULES and function.__name__ not in _PATH_FUNCTIONS
    )
