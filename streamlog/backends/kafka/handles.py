"""The librdkafka client classes, changed so that a forked child never destroys a client of its parent.

Destroying a client waits for its threads. A child has none of them, so it would hang or crash. It leaks its
copy instead. A finalizer does this and not a fork hook, because garbage can be collected before any hook has run.
"""

import ctypes
import os
from typing import Any

# `cimpl` has the original classes, which OpenTelemetry's instrumentation of confluent-kafka replaces in the
# package. It would trace internal records, and append a header after those that mark a resent copy.
from confluent_kafka import admin, cimpl
from confluent_kafka.cimpl import ShareConsumer as _ShareConsumer


class _OfOneProcess:
    # Kept in the class, because the module's variables may be cleared first when the interpreter exits.
    _current_process = staticmethod(os.getpid)
    _add_reference = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("Py_IncRef", ctypes.pythonapi))
    _process: int | None = None

    def __init__(self, options: dict[str, Any]) -> None:
        self._process = os.getpid()
        super().__init__(options)  # type: ignore[call-arg]

    def __del__(self) -> None:
        if self._process != self._current_process():
            self._add_reference(self)  # a reference from a Python object would be released at exit


class AdminClient(_OfOneProcess, admin.AdminClient):  # type: ignore[misc]
    """An admin client."""


class Consumer(_OfOneProcess, cimpl.Consumer):  # type: ignore[misc]
    """A consumer."""


class Producer(_OfOneProcess, cimpl.Producer):  # type: ignore[misc]
    """A producer."""


class ShareConsumer(_OfOneProcess, _ShareConsumer):  # type: ignore[misc]
    """A share consumer."""
