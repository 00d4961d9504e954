"""A test driver for streams applications, which uses the real engine on an in-memory cluster."""

from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any, Literal, Self

from msgspec.structs import replace

from streamlog.backends.local.opening import open_cluster
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.record_serdes import RecordSerializer
from streamlog.client.services.internals import internal_producer, use_registry_of
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX, any_size
from streamlog.config.durations import Duration, duration_ms
from streamlog.dates import datetime
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.errors.wording import invalid_argument
from streamlog.record import HeadersLike, Record, TopicPartition
from streamlog.streams.rows.lateness import ENDLESS_MS
from streamlog.streams.running.run_state import close_engine, create_engine
from streamlog.testing.records import deserialized
from streamlog.testing.topology_formats import TopicFormats
from streamlog.testing.topology_partitions import declared_partitions, input_partitions
lazy from streamlog.client.schema_registry import SchemaRegistry
lazy from streamlog.streams.app import Streams
lazy from streamlog.streams.running.views import StoreView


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
            partitions: The number of partitions of some input topics, by name or handle. The others get as many as
                they have in the application's cluster if that is open, and otherwise one. `"declared"` does the same
                for the outputs, opens the application's directory for reading, and requires every input to exist.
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
            chosen = {name_of(topic): count for topic, count in dict(partitions or {}).items()}
            counts = chosen if chosen.keys() >= set(topics) else input_partitions(app.program) | chosen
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
            app.program.options = replace(app.program.options, state_dir=None, max_ahead_ms=ENDLESS_MS)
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
        self._producer.send(
            topic,
            value,
            key=key,
            timestamp=self._now_ms if timestamp is None else timestamp,
            partition=partition,
            headers=headers,
        ).result()
        if run:
            self.run()

    def _check_input(self, topic: str, value: Any) -> None:
        """Raise unless a topic is an input. Bytes may also be written to an internal topic."""
        is_internal = topic in self._cluster.topics and topic not in self._app.program.outputs
        if topic not in self._formats.inputs and not (is_internal and isinstance(value, bytes | None)):
            raise self._unused(topic, "read")

    def _check_output(self, topic: str) -> None:
        is_created = topic in self._cluster.topics and topic not in self._formats.inputs
        is_known = topic in self._app.program.outputs or topic == self._engine.faults.late_topic
        if not (is_known or is_created or self._formats.sinks(topic)):
            raise self._unused(topic, "write")

    def _unused(self, topic: str, verb: str) -> UnknownTopicOrPartitionError:
        program = self._app.program
        return UnknownTopicOrPartitionError(
            f"{program.subject} does not {verb} topic {topic!r}; its inputs are {sorted(self._formats.inputs)}, "
            f"and its outputs are {sorted(program.outputs)}",
            topic=topic,
        )

    def run(self) -> None:
        """Run the application until it has processed all available records."""
        idle = 0
        while idle < 2:  # the first step may only have joined the group
            idle = 0 if self._engine.step(0.05 if not self._engine.tasks else 0.0) else idle + 1

    def read(self, topic: str | Handle) -> list[tuple[Any, Any]]:
        """Return the keys and values written to a topic since the last call to `read` or `records`.

        Keys and values are decoded in the output's formats, and JSON becomes dicts and lists. Data without a
        format is decoded as JSON if possible, or else as UTF-8, or is returned as bytes.

        Args:
            topic: The topic's name, or a handle, whose formats then apply.

        Returns:
            A `(key, value)` tuple for each record, sorted by partition and offset.

        Raises:
            UnknownTopicOrPartitionError: The application does not write the topic.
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
            The records, sorted by partition and offset.

        Raises:
            UnknownTopicOrPartitionError: The application does not write the topic.
        """
        topic = name_of(topic)
        self._check_output(topic)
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


__all__ = ["TopologyDriver"]
