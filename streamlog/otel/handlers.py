"""Wrappers that give each call of a handler a span: for groups, queues and `Cluster.process`, in both APIs.

Invariant: a handler's results and exceptions reach its worker unchanged, so the error policy is not affected.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from opentelemetry import context
from opentelemetry.context import Context
from opentelemetry.trace import Span

from streamlog.aio import time_limit as async_time_limit
from streamlog.aio.group import TaskRun
from streamlog.aio.processing import LoopProcessWorker
from streamlog.client.groups.processing import Output, ProcessRun
from streamlog.client.groups.worker import Run
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES, headers_bytes
from streamlog.client.queues import time_limit
from streamlog.otel.propagation import extract
from streamlog.otel.sends import Method, record_with
from streamlog.otel.spans import Tracing, attached, end_span, ended_on_error, record_attributes
from streamlog.record import Record


def wrap_handlers(tracing: Tracing) -> None:
    """Trace the handlers of the runs that start from now on."""
    tracing.replace(Run, "__init__", _traced_init)
    tracing.replace(Run, "give_up", _traced_give_up)
    tracing.replace(ProcessRun, "outputs_of", _traced_outputs_of)
    tracing.replace(LoopProcessWorker, "outputs_of", _traced_loop_outputs_of)
    for module in (time_limit, async_time_limit):
        tracing.replace(module, "report_timeout", _traced_report_timeout)


class TracedHandler:
    """The handler of one run, with a span for each call. All workers share it."""

    def __init__(self, tracing: Tracing, run: Run) -> None:
        self._tracing = tracing
        self._group_id = run.group_id
        self._handler: Callable[[Any], Any] = run.handler
        self._awaits = isinstance(run, TaskRun)
        self._spans: dict[int, Span] = {}
        """The open spans, by the `id` of the handler's argument."""

    def __repr__(self) -> str:
        return repr(self._handler)  # for error messages

    def __call__(self, handled: Record | list[Record]) -> Any:
        if not self._tracing.is_on:
            return self._handler(handled)
        self._spans[id(handled)], handler_context = self._tracing.start_process(handled, self._group_id)
        try:
            with attached(handler_context):
                result = self._handler(handled)
        except BaseException as error:
            self.end(handled, error)
            raise
        if self._awaits and isinstance(result, Awaitable):
            return self._finish(handled, result, handler_context)
        self.end(handled, None)
        return result

    async def _finish(self, handled: object, awaitable: Awaitable[Any], handler_context: Context) -> Any:
        try:
            with attached(handler_context):
                result = await awaitable
        except BaseException as error:
            self.end(handled, error)
            raise
        self.end(handled, None)
        return result

    def end(self, handled: object, error: BaseException | None) -> None:
        """End the span of a call, unless its timeout has already done so."""
        if (span := self._spans.pop(id(handled), None)) is not None:
            end_span(span, error)


def _traced_init(tracing: Tracing, init: Method) -> Method:
    def traced(run: Run, *arguments: Any, **options: Any) -> None:
        init(run, *arguments, **options)
        if not isinstance(run, ProcessRun):  # its span also covers the outputs
            run.handler = TracedHandler(tracing, run)

    return traced


def _traced_report_timeout(tracing: Tracing, report_timeout: Method) -> Method:
    def traced(run: Run, job: Record, *arguments: Any) -> Any:
        error = report_timeout(run, job, *arguments)
        if isinstance(run.handler, TracedHandler):
            run.handler.end(job, error)  # the handler may never return
        return error

    return traced


def _traced_give_up(tracing: Tracing, give_up: Method) -> Method:
    async def traced(run: Run, record: Record, *arguments: Any) -> Any:
        """Call `on_error` in the record's trace, which then includes the records that it sends."""
        with attached(extract(record.headers, context.get_current())):
            return await give_up(run, record, *arguments)

    return traced


def _traced_outputs_of(tracing: Tracing, outputs_of: Method) -> Method:
    def traced(run: ProcessRun, buffer_of: Any, record: Record) -> Any:
        if not tracing.is_on:
            return outputs_of(run, buffer_of, record)
        with tracing.processing(record, run.group_id):
            return [
                (topic, output if topic is None else _created(tracing, run, topic, output))
                for topic, output in outputs_of(run, buffer_of, record)
            ]

    return traced


def _traced_loop_outputs_of(tracing: Tracing, outputs_of: Method) -> Method:
    async def traced(worker: LoopProcessWorker, record: Record) -> Any:
        """Stay in the worker's thread, because ending a span may wait for an exporter."""
        return await worker.outputs_from_thread(record)

    return traced


def _created(tracing: Tracing, run: ProcessRun, topic: str, output: Output) -> Record:
    """Give a serialized output a span of its own, because the outputs of a whole poll are sent together."""
    given = record_with(output, getattr(output, "headers", ()))
    attributes = record_attributes(given.key, given.value)
    span, [headers] = tracing.start_send("create", topic, attributes, [given.headers])
    size_bytes = RECORD_OVERHEAD_BYTES + len(given.key or b"") + len(given.value or b"")
    with ended_on_error(span):
        run.sizes.check(size_bytes + headers_bytes(headers), topic)
    span.end()
    return record_with(given, headers)
