"""Read and write the trace context in record headers, with the application's propagators.

By default those use the W3C headers `traceparent`, `tracestate` and `baggage`, as instrumented Kafka clients do.
"""

from opentelemetry import propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import Span, SpanContext

from streamlog.record import Headers


def extract(headers: Headers, base: Context) -> Context:
    """Return `base` with the context from the headers. If a name is repeated, its last value counts."""
    carrier = {name: value.decode(errors="replace") for name, value in headers if value is not None}
    return propagate.extract(carrier, base) if carrier else base


def creation_context(headers: Headers) -> SpanContext | None:
    """Return the span that the headers name as their record's origin, if any."""
    origin = trace.get_current_span(extract(headers, Context())).get_span_context()
    return origin if origin.is_valid else None


def custom_context(headers: Headers) -> SpanContext | None:
    """Return the creation context that a record must keep when it is sent, if any.

    A context of the current trace is replaced instead, because it was copied from the record being handled.
    """
    origin = creation_context(headers)
    if origin is None or origin.trace_id == trace.get_current_span().get_span_context().trace_id:
        return None
    return origin


def headers_of(span: Span) -> Headers:
    """Return the headers that make a span the creation context of a record."""
    carrier: dict[str, str] = {}
    propagate.inject(carrier, trace.set_span_in_context(span))
    return tuple((name, value.encode()) for name, value in carrier.items())


def merged(headers: Headers, context_headers: Headers) -> Headers:
    """Return a record's headers with `context_headers` in place of an earlier context."""
    if not headers or not context_headers:
        return headers or context_headers
    replaced = {"tracestate", *dict(context_headers)}
    return (*(header for header in headers if header[0] not in replaced), *context_headers)
