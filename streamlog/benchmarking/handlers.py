"""The pipelines that consist of one function, blocking or async, for a consumer group or a job queue."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial, wraps
from inspect import signature
from types import AsyncGeneratorType, CoroutineType
from typing import Any
lazy import asyncio
lazy from asyncio import AbstractEventLoop
lazy from pathlib import Path

from streamlog.benchmarking.completion import Stage
from streamlog.benchmarking.omissions import SetupCounts
from streamlog.benchmarking.pipelines import AT_LEAST_ONCE, Pipeline, transactional_note
from streamlog.benchmarking.threads import Background
from streamlog.client.groups.handling import check_blocking
from streamlog.client.queues.share_group import ShareGroup
from streamlog.client.serde import SCHEMA, Serde
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.errors import ConfigError
from streamlog.errors.wording import plural
from streamlog.streams.rows.formats import format_of
from streamlog.streams.rows.step_names import lambda_name
lazy from streamlog.aio.cluster import Cluster as AsyncCluster
lazy from streamlog.aio.waiting import Workers
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.report import Report


class NeedsEventLoop(BaseException):
    """Ends a trial whose handler turns out to be asynchronous. It is not an `Exception`, which `on_error` could skip."""


class Handler(Pipeline):
    """A function that `ConsumerGroup.run` calls, or `Cluster.process` if there is an output topic."""

    method = "run"

    def __init__(
        self, handler: Callable[..., Any], topic: str, output: str | None, options: dict[str, Any]
    ) -> None:
        name = lambda_name(handler) or str(getattr(handler, "__name__", type(handler).__name__))
        super().__init__(name, topic, output)
        for part in "key", "value":
            given = options.get(option := f"{part}_deserializer")
            if isinstance(given, (str, Serde)):  # a function does not tell how to serialize
                self.formats[part] = format_of(SCHEMA if given == "schema" else given, option, nonce="")
        self._handler, self._workers = handler, options.get("workers", 1)
        self._options: dict[str, Any] = {**options, "isolation_level": "read_committed", "stop_at_end": False}
        self._group: Any = None
        """The group of the current trial, with the handler's API: blocking or asyncio."""
        self._loop: AbstractEventLoop | None = None
        """One loop for all trials, because a handler's sessions and locks are bound to the first that uses them."""
        self._is_async = False
        try:
            check_blocking(handler)
        except ConfigError:
            self._is_async = True

    def count_repeats(self) -> None:
        if self.output is not None and self._options.get("exactly_once", True):
            return  # only an aborted transaction is repeated, and it leaves no output
        handler = self._handler

        @wraps(handler, updated=())
        def counted(given: Any) -> Any:
            self.calls.append(len(given) if isinstance(self, BatchHandler) else 1)
            return handler(given)

        self._handler = counted

    def use_acks(self, acks: str) -> str:
        if self.output is None:
            return f"acks={acks} applies only to the input, and not to any records that the handler writes itself"
        if self._options.get("exactly_once", True):
            return f"{transactional_note(acks)}; {AT_LEAST_ONCE}"
        producer = self._options.get("producer") or {}
        if {"acks", "request.required.acks"} & {*producer, *(producer.get("config") or ())}:
            return f"acks={acks} applies only to the input, because the option producer sets the acks of the output"
        self._options["producer"] = {**producer, "acks": acks}
        return f"acks={acks} applies to the input and the output"

    def start(self, cluster: Cluster, directory: Path, stack: ExitStack, timeout: float) -> None:
        self._cluster, self._group, self.calls = cluster, None, []
        run: Callable[[], object] = partial(self._run, cluster, self._watched())
        if self._is_async:
            loop = self._loop = self._loop or asyncio.new_event_loop()
            run = partial(loop.run_until_complete, self._run_async(cluster))
        self._threads = [stack.enter_context(Background("the handler", run, self._stop, timeout))]

    def _watched(self) -> Callable[[Any], Any]:
        """Return the handler for the blocking API. Only a call shows whether it wraps an async function."""
        handler = self._handler

        @wraps(handler, updated=())
        def watched(given: Any) -> Any:
            result = handler(given)
            if result is not None and isinstance(result, (CoroutineType, AsyncGeneratorType)):
                if isinstance(result, CoroutineType):
                    result.close()
                self._is_async = True
                raise NeedsEventLoop
            return result

        return watched

    def _run(self, cluster: Cluster | AsyncCluster, handler: Callable[[Any], Any]) -> Any:
        """Run the handler on a blocking cluster, or return the coroutine that does so on an asyncio one."""
        group: Any = cluster.consumer_group("benchmark", [self.handles.get(self.topic, self.topic)])
        self._group = group
        if self.output is None:
            return getattr(group, self.method)(handler, **self._options)
        return cluster.process(group, handler, self.handles.get(self.output, self.output), **self._options)

    async def _run_async(self, cluster: Cluster) -> None:
        threads = Workers()
        try:
            await self._run(AsyncCluster(threads, cluster), self._handler)
        finally:
            threads.close()

    def _stop(self) -> None:
        if self._group is not None and self._loop is not None:
            self._loop.call_soon_threadsafe(self._group.stop)
        elif self._group is not None:
            self._group.stop()

    def close(self) -> None:
        if self._loop is not None and not self._loop.is_running():  # a handler that hangs keeps it running
            self._loop.close()

    def awaited(self) -> str | None:
        group = self._cluster.consumer_group("benchmark")
        if len(group.members()) != self._workers or group.state != "Stable":
            return "its workers have not joined their group"
        if self._workers > (partitions := len(self._cluster.topic(self.topic))):
            self.notes.append(
                f"there are {self._workers} workers but only {plural(partitions, 'partition')}, so the others "
                f"were idle; pass partitions={self._workers}"
            )
        return None

    def stages(self) -> set[Stage]:
        return {Stage("benchmark", self.topic)}

    def reports(self) -> list[Report]:
        return [self._group.report()]

    def setup_counts(self) -> list[SetupCounts]:
        return [SetupCounts()]


class BatchHandler(Handler):
    """A function that `ConsumerGroup.run_batches` calls."""

    method = "run_batches"


class JobHandler(Handler):
    """A function that `ShareGroup.run` calls. A job counts as finished once all earlier ones in its partition are."""

    offsets_topic = SHARE_STATE_TOPIC

    def _run(self, cluster: Cluster | AsyncCluster, handler: Callable[[Any], Any]) -> Any:
        of_run = signature(ShareGroup.run).parameters
        options = {name: value for name, value in self._options.items() if name not in of_run}
        group = self._group = cluster.share_group(
            "benchmark", [self.handles.get(self.topic, self.topic)], **options
        )
        return group.run(handler, **{name: self._options[name] for name in self._options.keys() & of_run})

    def group(self, cluster: Cluster, name: str) -> ShareGroup:
        return cluster.share_group(name)

    def awaited(self) -> str | None:
        has_all = self._cluster.share_group("benchmark").status().members == self._workers
        return None if has_all else "its workers have not joined their group"
