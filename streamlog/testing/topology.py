"""A test driver for streams applications, which uses the real engine on an in-memory cluster."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.backends.local.opening import open_cluster
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.record_serdes import RecordSerializer
from streamlog.client.services.internals import internal_producer, use_registry_of
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX, any_size
from streamlog.columns import Columns
from streamlog.config.durations import Duration, duration_ms
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.errors.wording import invalid_argument
from streamlog.record import HeadersLike, Record, TopicPartition
from streamlog.streams.running.run_state import close_engine, create_engine
from streamlog.testing.records import deserialized
from streamlog.testing.topology_formats import TopicFormats
from streamlog.testing.topology_partitions import HiddenPartitions, declared_partitions

if TYPE_CHECKING:
    from typing_extensions import Self

    from streamlog.client.schema_registry import SchemaRegistry
    from streamlog.streams.app import Streams
    from streamlog.streams.running.views import StoreView


class TopologyDriver:
    """A driver that runs a streams application step by step in a test.

    The driver runs the real engine on a private in-memory cluster, and never writes to the application's
    directory. Its wall clock is frozen until you call `advance`. Use the driver as a context manager, or call
    `close` when you are done.

    Example:
        ```python
        with TopologyDriver(app, partitions={"clicks": 3}) as driver:
            driver.send("clicks", {"page": "/"}, key="ann", timestamp=5_000)
            assert driver.read("per-page") == [("/", 1)]
        ```
    """

    def __init__(
        self,
        app: Streams,
        partitions: Mapping[Any, int] | Literal["declared"] | None = None,
        *,
        now_ms: int = 0,
        commit_records: int | None = None,
    ) -> None:
        """Create the application's input topics and start the application.

        Args:
            app: The application to test.
            partitions: The number of partitions of each input topic, by name or handle. The others get one,
                with the warning `driver-hides-partitions` if that changes a join or a window. `"declared"` gives
                inputs and outputs the partitions that they have in the application's cluster.
            now_ms: The initial wall-clock time, in milliseconds since the epoch.
            commit_records: The maximum number of records per transaction. Defaults to the application's
                setting.
        """
        self._app = app
        self._now_ms = now_ms
        self._read: dict[TopicPartition, int] = {}
        self._formats = TopicFormats(app.program)
        topics = list(self._formats.inputs)
        if partitions == "declared":
            counts = declared_partitions(app.program)
            topics += sorted(counts.keys() - topics)
        elif isinstance(partitions, str):
            raise invalid_argument("partitions", partitions, "'declared', or a count for each topic")
        else:
            counts = {name_of(topic): count for topic, count in dict(partitions or {}).items()}
        self._hidden = HiddenPartitions(app.program, counts)
        with ExitStack() as cleanup:
            self._cluster = cleanup.enter_context(
                open_cluster(":memory:", sync="off", message_max_bytes=RECORD_BYTES_MAX)
            )
            for topic in topics:
                self._cluster.create_topic(
                    topic, partitions=counts.get(topic, 1), config={"retention.ms": -1}
                )
            self._producer = internal_producer(self._cluster, **any_size(self._cluster))
            cleanup.callback(setattr, app.program, "options", app.program.options)
            app.program.options = replace(app.program.options, state_dir=None)
            if app.program.schema_formats and not app.program.has_unopened_directory:
                use_registry_of(self._cluster, app.cluster)  # the test may have registered schemas there
            app.program.use_schemas_of(self._cluster)
            cleanup.callback(app.program.use_schemas_of, None)
            if commit_records is not None:
                app.program.options = replace(app.program.options, commit_records=commit_records)
            self._engine = create_engine(app.program, self._cluster)
            cleanup.callback(close_engine, app.program)
            self._engine.wall_ms = lambda: self._now_ms
            self._engine.batch_size = None  # time stands still, so no step is slow
            self._engine.expect_no_more_input()
            self.run()
            self._cleanup = cleanup.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def schemas(self) -> SchemaRegistry:
        """The schema registry: that of the application's cluster, or a private one in place of its directory's."""
        return self._cluster.schemas

    def send(
        self,
        topic: str | Handle,
        value: Any = None,
        key: Any = None,
        timestamp: int | datetime | None = None,
        partition: int | None = None,
        run: bool = True,
        headers: HeadersLike | None = None,
    ) -> None:
        """Write a record to an input topic and process it.

        Args:
            topic: The topic's name, or a handle, whose formats then apply.
            value: The value. It is serialized in the format that the application reads from this topic. Bytes
                and `None` are written unchanged.
            key: The key. Bytes and `None` are written unchanged. If the application reads this topic's keys
                as `"int64"` or `"msgpack"`, or with a serde, a key that fits is serialized that way.
                Otherwise strings are encoded as UTF-8, so they can hold JSON text, and other values as JSON.
            timestamp: The record's timestamp, as for `Producer.send`. Defaults to the driver's current time.
            partition: The partition to write to. By default the producer chooses it.
            run: If false, do not process the record until `run` is called. Use this to give the application
                several records together.
            headers: The record's headers, as a dict or `(name, value)` pairs.

        Raises:
            UnknownTopicOrPartitionError: The application does not read the topic.
        """
        declared, topic = formats_of(topic), name_of(topic)
        self._check_input(topic, value)
        if declared is not None:
            key, value, headers = RecordSerializer(
                None if isinstance(key, bytes) else declared.key,
                None if isinstance(value, bytes) else declared.value,
                self._cluster,
                ("key", "value"),
            ).serialize(topic, key, value, headers)
        value, key = self._formats.encode_value(topic, value), self._formats.encode_key(topic, key)
        sent = self._producer.send(
            topic,
            value,
            key=key,
            timestamp=self._now_ms if timestamp is None else timestamp,
            partition=partition,
            headers=headers,
        ).result()
        if partition is None:
            self._hidden.observe(
                Columns(topic, 0, [sent.offset], [sent.timestamp], [key], [value], [()]), self._now_ms
            )
        if run:
            self.run()

    def _check_input(self, topic: str, value: Any) -> None:
        inputs = self._formats.inputs
        if topic in inputs:
            return
        message = f"it does not read topic {topic!r}; its inputs are {sorted(inputs)}"
        if topic not in self._cluster.topics or not (value is None or isinstance(value, bytes)):
            raise UnknownTopicOrPartitionError(
                f"cannot send to {self._app.program.subject}: {message}", topic=topic
            )
        if topic in self._app.program.outputs:
            self._warn(topic, message)

    def _check_output(self, topic: str) -> None:
        outputs = self._app.program.outputs
        is_created = topic in self._cluster.topics and topic not in self._formats.inputs
        if not (topic in outputs or is_created or self._formats.sinks(topic)):
            self._warn(topic, f"it does not write this topic; its outputs are {sorted(outputs)}")

    def _warn(self, topic: str, message: str) -> None:
        pitfalls.warn(
            "driver-topic-unused", f"{self._app.program.subject}, topic {topic!r}", message, count=0
        )

    def run(self) -> None:
        """Run the application until it has processed all available records."""
        idle = 0
        while idle < 2:  # the first step may only have joined the group
            idle = 0 if self._engine.step(0.05 if not self._engine.tasks else 0.0) else idle + 1
        self._hidden.after_run(self._engine.tasks.values())

    def read(self, topic: str | Handle) -> list[tuple[Any, Any]]:
        """Return the keys and values written to a topic since the last call to `read` or `records`.

        Keys and values are decoded in the output's formats, and JSON becomes dicts and lists. Data without a
        format is decoded as JSON if possible, or else as UTF-8, or is returned as bytes. Reading a topic that
        the application does not write causes the warning `driver-topic-unused`.

        Args:
            topic: The topic's name, or a handle, whose formats then apply.

        Returns:
            A `(key, value)` tuple for each record, sorted by partition and offset. The list is empty if the
            topic does not exist.
        """
        records = self.records(topic)
        if formats_of(topic) is None:
            return self._formats.decode(name_of(topic), records)
        return [(record.key, record.value) for record in deserialized(self._cluster, topic, records)]

    def records(self, topic: str | Handle) -> list[Record]:
        """Return the records written to a topic since the last call to `read` or `records`.

        Unlike `read`, this returns complete records, with their timestamps and raw bytes.

        Args:
            topic: The topic's name or handle.

        Returns:
            The records, sorted by partition and offset. The list is empty if the topic does not exist.
        """
        topic = name_of(topic)
        self._check_output(topic)
        self._hidden.check_windows()
        if topic not in self._cluster.topics:
            return []
        with self._cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            partitions = [TopicPartition(topic, number) for number in range(len(self._cluster.topic(topic)))]
            reader.assign(partitions)
            for tp in partitions:
                reader.seek(tp, self._read.get(tp, 0))
            found = sorted(reader, key=lambda record: record.partition)
        for record in found:
            self._read[TopicPartition(topic, record.partition)] = record.offset + 1
        return found

    def advance(self, by: object = None, *, by_ms: Duration | None = None) -> None:
        """Advance the wall clock and fire the timers that become due.

        Args:
            by: The duration, as a `timedelta` or a string such as `"30s"`.
            by_ms: The duration in milliseconds, as an alternative to `by`.

        Raises:
            ConfigError: The duration is invalid, or both or neither of the arguments were given.
        """
        self._now_ms += duration_ms(by, "by", by_ms)
        self._engine.step(0.0)
        self.run()

    def store(self, name: str) -> StoreView:
        """Return a view of one of the application's state stores.

        Args:
            name: The name of the store.

        Raises:
            ConfigError: The application has no store with this name.
        """
        return self._app.store(name)

    def restart(self) -> None:
        """Restart the application from its last commit, as after a crash. Python variables keep their values."""
        self._engine.reopen()
        self.run()

    def close(self) -> None:
        """Stop the application and close the driver's cluster."""
        self._cleanup.close()
        self._hidden.check_windows()


__all__ = ["TopologyDriver"]
