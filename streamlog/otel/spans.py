"""Create spans with the names, kinds, links and attributes of OpenTelemetry's conventions.

Source: Semantic conventions for messaging spans, and for Kafka.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import wraps
from typing import Any, Final

from opentelemetry import context, trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanContext, SpanKind, StatusCode, TracerProvider

from streamlog.client.handles import Handle, name_of
from streamlog.client.queues.job import Job
from streamlog.errors.redacting import describe_error
from streamlog.otel.propagation import creation_context, custom_context, extract, headers_of, merged
from streamlog.record import Headers, Record
from streamlog.version import VERSION

type Attributes = dict[str, Any]
GROUP: Final = "messaging.consumer.group.name"
PARTITION: Final = "messaging.destination.partition.id"
OFFSET: Final = "messaging.kafka.offset"
BATCH_COUNT: Final = "messaging.batch.message_count"


class Tracing:
    """The tracer and the replaced functions, from `instrument` until `uninstrument`."""

    def __init__(self, provider: TracerProvider | None) -> None:
        self.is_on = True
        self._originals: list[tuple[object, str, object]] = []
        self.use_provider(provider)

    def use_provider(self, provider: TracerProvider | None) -> None:
        self._tracer = trace.get_tracer("streamlog", VERSION, provider)

    def replace(self, owner: object, name: str, wrap: Callable[[Tracing, Any], Any]) -> None:
        """Replace a function of a class or module by `wrap(self, function)`."""
        original = vars(owner)[name]
        self._originals.append((owner, name, original))
        setattr(owner, name, wraps(original)(wrap(self, original)))

    def stop(self) -> None:
        """Restore the functions. Wrappers that are still referenced check `is_on`."""
        self.is_on = False
        for owner, name, original in self._originals:
            setattr(owner, name, original)

    def start_send(
        self, operation: str, topic: str | Handle, attributes: Attributes, all_headers: Sequence[Headers]
    ) -> tuple[Span, list[Headers]]:
        """Start the span for records that are being sent. Also return their headers with its context."""
        kept = [custom_context(headers) if headers else None for headers in all_headers]
        kind = SpanKind.CLIENT if kept and all(kept) else SpanKind.PRODUCER
        span = self._start(operation, name_of(topic), kind, None, attributes, kept)
        added = headers_of(span)
        return span, [
            headers if custom else merged(headers, added)
            for headers, custom in zip(all_headers, kept, strict=True)
        ]

    def start_process(self, handled: Record | list[Record], group_id: str | None) -> tuple[Span, Context]:
        """Start the span for one attempt at a record or a batch. Also return the context for the handler.

        The span links to the origin of each record. If all have the same origin, that is also its parent.
        """
        records = handled if isinstance(handled, list) else [handled]
        attributes: Attributes = {GROUP: group_id}
        if isinstance(handled, list):
            attributes[BATCH_COUNT] = len(records)
        else:
            attributes |= {**record_attributes(handled.key, handled.value), OFFSET: handled.offset}
        if isinstance(handled, Job):
            attributes["messaging.streamlog.delivery_count"] = handled.delivery_count
        if len({(record.topic, record.partition) for record in records}) == 1:
            attributes[PARTITION] = str(records[0].partition)
        topic = records[0].topic if len({record.topic for record in records}) == 1 else None
        origins = [creation_context(record.headers) for record in records]
        parent = context.get_current()
        if len(set(map(_identity, origins))) == 1:
            parent = extract(records[0].headers, parent)
        span = self._start("process", topic, SpanKind.CONSUMER, parent, attributes, origins)
        return span, trace.set_span_in_context(span, parent)

    @contextmanager
    def processing(self, record: Record, group_id: str | None) -> Iterator[Span]:
        """Run a block in the span for a record."""
        span, handler_context = self.start_process(record, group_id)
        with ended_on_error(span), attached(handler_context):
            yield span
        span.end()

    def _start(
        self,
        operation: str,
        topic: str | None,
        kind: SpanKind,
        parent: Context | None,
        attributes: Attributes,
        origins: Iterable[SpanContext | None],
    ) -> Span:
        attributes = {
            "messaging.system": "kafka",
            "messaging.operation.name": operation,
            "messaging.operation.type": "send" if operation == "schedule" else operation,
            "messaging.destination.name": topic,
            **attributes,
        }
        links = {_identity(origin): Link(origin) for origin in origins if origin is not None}
        return self._tracer.start_span(
            operation if topic is None else f"{operation} {topic}",
            parent,
            kind,
            {name: value for name, value in attributes.items() if value is not None},
            list(links.values()),
        )


def _identity(origin: SpanContext | None) -> tuple[int, int] | None:
    return None if origin is None else (origin.trace_id, origin.span_id)


def record_attributes(key: object, value: object) -> Attributes:
    """Return the attributes of a single record. A key is left out unless it has an obvious string form."""
    if isinstance(key, bytes):
        with suppress(UnicodeDecodeError):
            key = key.decode()
    is_text = type(key) is int or (isinstance(key, str) and key.isprintable())
    return {
        "messaging.kafka.message.key": str(key) if is_text else None,
        "messaging.kafka.message.tombstone": value is None or None,
    }


def end_span(span: Span, error: BaseException | None) -> None:
    """End a span, as failed if there is an error."""
    if error is not None and span.is_recording():
        kind = type(error)
        span.set_attribute("error.type", f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins."))
        span.set_status(StatusCode.ERROR, describe_error(error))
        span.record_exception(error)
    span.end()


@contextmanager
def ended_on_error(span: Span) -> Iterator[None]:
    """End a span as failed if the block raises an exception, and otherwise leave it open."""
    try:
        yield
    except BaseException as error:
        end_span(span, error)
        raise


@contextmanager
def attached(current: Context) -> Iterator[None]:
    """Make a context the current one during a block."""
    token = context.attach(current)
    try:
        yield
    finally:
        context.detach(token)
