"""Wrappers for the methods that send or schedule records.

Invariants:
 1. Only the application's calls are traced. The library sends its own records with internal producers, and an
    asyncio producer wraps one. Dead letters, retries and due jobs keep the context that they have.
 2. A span ends when its records are written or have failed. Tracing never reads a failure from a future, because
    `flush` would then consider it reported.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from opentelemetry.trace import Span

from streamlog.aio.call_hooks import outside_transact
from streamlog.aio.cluster import Topic as AsyncTopic
from streamlog.aio.deferred import DeferredSend, SendingMany
from streamlog.aio.producer import Producer as AsyncProducer
from streamlog.aio.share_group import ShareGroup as AsyncShareGroup
from streamlog.client.handles import name_of
from streamlog.client.producing.checks import check_headers, split_items
from streamlog.client.producing.producer import Producer, is_internal
from streamlog.client.producing.producer_batch import SendFuture, SentMany
from streamlog.client.queues.share_group import ShareGroup
from streamlog.client.topics.topic import Topic
from streamlog.client.transact.table_transaction import TableTransaction
from streamlog.otel.spans import (
    BATCH_COUNT,
    OFFSET,
    PARTITION,
    Attributes,
    Tracing,
    end_span,
    ended_on_error,
    record_attributes,
)
from streamlog.record import NO_OFFSET, NO_TIMESTAMP, Headers, Record

type Method = Callable[..., Any]


def wrap_sends(tracing: Tracing) -> None:
    """Trace the sends of both APIs."""
    for producer in (Producer, AsyncProducer):
        tracing.replace(producer, "send", _traced_send)
        tracing.replace(producer, "send_many", _traced_send_many)
        tracing.replace(producer, "send_columns", _traced_send_columns)
    tracing.replace(Topic, "write", _traced_write)
    tracing.replace(AsyncTopic, "write", _traced_async_write)
    tracing.replace(TableTransaction, "write", _traced_transaction_write)
    tracing.replace(TableTransaction, "schedule", _traced_transaction_schedule)
    tracing.replace(ShareGroup, "schedule", _traced_schedule)
    tracing.replace(AsyncShareGroup, "schedule", _traced_async_schedule)


def _is_traced(tracing: Tracing, producer: object) -> bool:
    return tracing.is_on and not is_internal(producer)


def _traced_send(tracing: Tracing, send: Method) -> Method:
    def traced(
        self: Any,
        topic: str,
        value: Any = None,
        key: Any = None,
        headers: Any = None,
        *rest: Any,
        **options: Any,
    ) -> Any:
        if not _is_traced(tracing, self):
            return send(self, topic, value, key, headers, *rest, **options)
        attributes = record_attributes(key, value)
        checked = () if headers is None else check_headers(headers)
        span, [headers] = tracing.start_send("send", topic, attributes, [checked])
        return _send_in(span, partial(send, self, topic, value, key, headers, *rest, **options))

    return traced


def _traced_send_many(tracing: Tracing, send_many: Method) -> Method:
    def traced(self: Any, topic: str, items: Iterable[Any]) -> Any:
        if not _is_traced(tracing, self) or not (items := list(items)):
            return send_many(self, topic, items)
        split_items(items)  # raises the error for an invalid item
        attributes = {BATCH_COUNT: len(items)}
        given = [check_headers(getattr(item, "headers", None) or ()) for item in items]
        span, all_headers = tracing.start_send("send", topic, attributes, given)
        records = [record_with(item, headers) for item, headers in zip(items, all_headers, strict=True)]
        return _send_in(span, partial(send_many, self, topic, records))

    return traced


def record_with(item: Any, headers: Headers) -> Record:
    """Convert an item of `send_many` to a record with these headers."""
    if isinstance(item, tuple):
        return Record(key=item[0], value=item[1], headers=headers)
    partition = getattr(item, "partition", -1)
    timestamp = getattr(item, "timestamp", NO_TIMESTAMP)
    return Record("", partition, NO_OFFSET, timestamp, item.key, item.value, headers)


def _traced_send_columns(tracing: Tracing, send_columns: Method) -> Method:
    def traced(
        self: Any, topic: str, values: Any, keys: Any = None, *, headers: Any = None, **options: Any
    ) -> Any:
        if not (
            _is_traced(tracing, self) and _is_column(values) and (headers is None or _is_column(headers))
        ):
            return send_columns(self, topic, values, keys, headers=headers, **options)
        values = list(values)
        given = [check_headers(own or ()) for own in ([()] * len(values) if headers is None else headers)]
        attributes = {BATCH_COUNT: len(values)}
        span, headers = tracing.start_send("send", topic, attributes, given)
        return _send_in(span, partial(send_columns, self, topic, values, keys, headers=headers, **options))

    return traced


def _is_column(column: object) -> bool:
    return isinstance(column, Iterable) and not isinstance(column, (str, bytes))


def _send_in(span: Span, send: Callable[[], Any]) -> Any:
    with ended_on_error(span):
        sent = send()
    if span.is_recording():
        _end_on_delivery(span, sent)
    else:
        span.end()
    return sent


def _end_on_delivery(span: Span, sent: SendFuture | SentMany | DeferredSend | SendingMany) -> None:
    if isinstance(sent, SendFuture):
        sent.add_done_callback(partial(_end_single, span))
    elif isinstance(sent, SentMany):
        _end_after_batches(span, sent)
    elif not sent.batching.done():
        sent.batching.add_done_callback(lambda _: _end_on_delivery(span, sent))
    elif (error := sent.batching.exception()) is not None:
        end_span(span, error)
    else:
        _end_on_delivery(span, sent.batching.result())


def _end_single(span: Span, future: SendFuture) -> None:
    batch = future.batch
    span.set_attribute(PARTITION, str(batch.partition))
    if batch.error is None and (offset := batch.metadata(future.index).offset) != NO_OFFSET:
        span.set_attribute(OFFSET, offset)
    end_span(span, batch.error)


def _end_after_batches(span: Span, sent: SentMany) -> None:
    futures = list({future.batch: future for future in sent}.values())
    remaining = list(range(len(futures)))

    def on_delivery(future: SendFuture) -> None:
        if remaining.pop() == 0:  # atomic, because `close` may run callbacks in another thread
            end_span(
                span, next((future.batch.error for future in futures if future.batch.error is not None), None)
            )

    for future in futures:
        future.add_done_callback(on_delivery)
    if not futures:
        span.end()


def _traced_write(tracing: Tracing, write: Method) -> Method:
    def traced(
        self: Any, value: Any, key: Any = None, headers: Any = None, *rest: Any, **options: Any
    ) -> Any:
        if not tracing.is_on:
            return write(self, value, key, headers, *rest, **options)
        with _writing(tracing, self.name, record_attributes(key, value), headers) as with_context:
            return write(self, value, key, with_context, *rest, **options)

    return traced


def _traced_async_write(tracing: Tracing, write: Method) -> Method:
    @outside_transact
    async def traced(
        self: Any, value: Any, key: Any = None, headers: Any = None, *rest: Any, **options: Any
    ) -> Any:
        if not tracing.is_on:
            return await write(self, value, key, headers, *rest, **options)
        with _writing(tracing, self.name, record_attributes(key, value), headers) as with_context:
            return await write(self, value, key, with_context, *rest, **options)

    return traced


def _traced_transaction_write(tracing: Tracing, write: Method) -> Method:
    def traced(self: Any, topic: Any, value: Any, key: Any = None, headers: Any = None) -> Any:
        if not tracing.is_on:
            return write(self, topic, value, key, headers)
        with _writing(tracing, name_of(topic), record_attributes(key, value), headers) as with_context:
            return write(self, topic, value, key, with_context)

    return traced


def _traced_transaction_schedule(tracing: Tracing, schedule: Method) -> Method:
    def traced(self: Any, queue: Any, *arguments: Any, **options: Any) -> Any:
        return _traced_schedule(tracing, partial(schedule, self))(queue, *arguments, **options)

    return traced


@contextmanager
def _writing(tracing: Tracing, topic: str, attributes: Attributes, headers: Any) -> Iterator[Headers]:
    """Run a call of `Topic.write` in a span, and yield its headers with the context."""
    span, [with_context] = tracing.start_send("send", topic, attributes, [check_headers(headers or ())])
    with ended_on_error(span):
        yield with_context
    span.end()


def _traced_schedule(tracing: Tracing, schedule: Method) -> Method:
    def traced(self: Any, topic: str, value: Any, key: Any = None, **options: Any) -> Any:
        if not tracing.is_on:
            return schedule(self, topic, value, key, **options)
        with _scheduling(tracing, topic, record_attributes(key, value), options) as traced_options:
            return schedule(self, topic, value, key, **traced_options)

    return traced


def _traced_async_schedule(tracing: Tracing, schedule: Method) -> Method:
    @outside_transact
    async def traced(self: Any, topic: str, value: Any, key: Any = None, **options: Any) -> Any:
        if not tracing.is_on:
            return await schedule(self, topic, value, key, **options)
        with _scheduling(tracing, topic, record_attributes(key, value), options) as traced_options:
            return await schedule(self, topic, value, key, **traced_options)

    return traced


@contextmanager
def _scheduling(
    tracing: Tracing, topic: str, attributes: Attributes, options: dict[str, Any]
) -> Iterator[dict[str, Any]]:
    """Run a call of `schedule` in a span, and yield its options with the context.

    A periodic job gets no context, because all its occurrences would form one trace that never ends.
    """
    checked = () if options.get("headers") is None else check_headers(options["headers"])
    span, [headers] = tracing.start_send("schedule", topic, attributes, [checked])
    is_periodic = options.get("cron") is not None or options.get("every") is not None
    with ended_on_error(span):
        yield {**options, "headers": checked if is_periodic else headers}
    span.end()
