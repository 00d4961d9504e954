"""OpenTelemetry tracing for sends and handlers. It requires the `otel` extra.

`instrument` replaces methods of the client classes, and `uninstrument` restores them. No other package knows
about tracing, so it costs nothing until it is turned on.

Not implemented: spans for polls, commits, event stores, streams, SQL and connectors.
"""

from contextlib import AbstractContextManager, nullcontext
from typing import Any

lazy from opentelemetry.trace import TracerProvider

from streamlog.runtime import new_lock
from streamlog.runtime.http_server import require
lazy from streamlog.otel.handlers import wrap_handlers
lazy from streamlog.otel.sends import wrap_sends
lazy from streamlog.otel.spans import Tracing
lazy from streamlog.record import Record

__all__ = ["StreamlogInstrumentor", "instrument", "process_span", "uninstrument"]

_lock = new_lock()
_tracing: Tracing | None = None


def instrument(tracer_provider: TracerProvider | None = None) -> None:
    """Trace the sends of all producers in this process, and the handlers of runs that start from now on.

    The trace context travels in record headers. Calling this function again has no effect, except that a
    `tracer_provider` replaces the earlier one.

    Args:
        tracer_provider: The provider of the spans. Defaults to the global one.

    Raises:
        UnsupportedOperationError: The `otel` extra is not installed.
    """
    global _tracing
    require("opentelemetry.trace", "tracing", "otel")
    with _lock:
        if _tracing is None:
            _tracing = Tracing(tracer_provider)
            wrap_sends(_tracing)
            wrap_handlers(_tracing)
        elif tracer_provider is not None:
            _tracing.use_provider(tracer_provider)


def uninstrument() -> None:
    """Stop tracing, also in active runs. This has no effect if tracing is off."""
    global _tracing
    with _lock:
        if _tracing is not None:
            _tracing.stop()
            _tracing = None


def process_span(record: Record, group_id: str | None = None) -> AbstractContextManager[object]:
    """Continue a record's trace in a poll loop of your own. This has no effect if tracing is off.

    Args:
        record: A record or job that a consumer has returned.
        group_id: The consumer's group, for the span's attributes.

    Returns:
        A context manager for a span like the one that a handler gets.

    Example:
        ```python
        for record in consumer:
            with streamlog.otel.process_span(record):
                handle(record)
        ```
    """
    tracing = _tracing
    return nullcontext() if tracing is None else tracing.processing(record, group_id)


class StreamlogInstrumentor:
    """The instrumentor that the `opentelemetry-instrument` command finds through its entry point."""

    # This has the interface of `BaseInstrumentor`, whose package the extra does not install.

    @property
    def is_instrumented_by_opentelemetry(self) -> bool:
        """Whether tracing is on."""
        return _tracing is not None

    def instrumentation_dependencies(self) -> tuple[str, ...]:
        """Return no requirements, since the instrumentor is part of the package that it instruments."""
        return ()

    def instrument(self, *, tracer_provider: TracerProvider | None = None, **others: Any) -> None:
        """Call `instrument`. The options that distributions pass to every instrumentor are ignored."""
        instrument(tracer_provider)

    def uninstrument(self, **others: Any) -> None:
        """Call `uninstrument`."""
        uninstrument()
