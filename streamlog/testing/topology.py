"""A test driver for streams applications, which uses the real engine on an in-memory cluster."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from streamlog.backends.local.opening import open_cluster
from streamlog.client.cluster.record_sizes import RECORD_BYTES_MAX, any_size
from streamlog.client.serde import resolve_serializer
from streamlog.config.durations import Duration, duration_ms
from streamlog.errors import SerializationError
from streamlog.record import HeadersLike, Record, TopicPartition
from streamlog.streams.rows.formats import ComputedKeys, Format, uses_registry
from streamlog.streams.running.run_state import close_engine, create_engine
from streamlog.streams.running.topics import input_formats, input_key_formats
from streamlog.streams.tasks.store import WINDOW_MARK
from streamlog.values.keys import written_key

if TYPE_CHECKING:
    from typing_extensions import Self

    from streamlog.streams.app import Streams
    from streamlog.streams.running.views import StoreView


class TopologyDriver:
    """A driver that runs a streams application step by step in a test.

    The driver runs the real engine on a private in-memory cluster, and never touches the application's own
    cluster. Its wall clock is frozen until you call `advance`. Use the driver as a context manager, or call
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
        partitions: Mapping[str, int] | None = None,
        *,
        now_ms: int = 0,
        commit_records: int | None = None,
    ) -> None:
        """Create the application's input topics and start the application.

        Args:
            app: The application to test.
            partitions: The number of partitions of each input topic. Topics that are not listed get one.
            now_ms: The initial wall-clock time, in milliseconds since the epoch.
            commit_records: The maximum number of records per transaction. Defaults to the application's
                setting.
        """
        self._app = app
        self._now_ms = now_ms
        self._read: dict[TopicPartition, int] = {}
        self._formats = input_formats(app.program)
        self._key_formats = input_key_formats(app.program)
        self._plain_keys: dict[bytes, bytes] = {}
        """The plain form of each key that `send` has serialized differently."""
        counts = dict(partitions or {})
        with ExitStack() as cleanup:
            self._cluster = cleanup.enter_context(
                open_cluster(":memory:", sync="off", message_max_bytes=RECORD_BYTES_MAX)
            )
            for topic in self._formats:
                self._cluster.create_topic(
                    topic, partitions=counts.get(topic, 1), config={"retention.ms": -1}
                )
            self._producer = self._cluster.producer(**any_size(self._cluster))
            cleanup.callback(setattr, app.program, "options", app.program.options)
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

    def send(
        self,
        topic: str,
        value: Any = None,
        key: Any = None,
        timestamp: int | datetime | None = None,
        partition: int | None = None,
        run: bool = True,
        headers: HeadersLike | None = None,
    ) -> None:
        """Write a record to an input topic and process it.

        Args:
            topic: The name of the topic.
            value: The value. It is serialized in the format that the application reads from this topic. Bytes
                and `None` are written unchanged.
            key: The key. Bytes and `None` are written unchanged. If the application reads this topic's keys
                as `"int64"` or `"msgpack"`, or with a custom `Serde`, a key that fits is serialized that way.
                Otherwise strings are encoded as UTF-8, so they can hold JSON text, and other values as JSON.
            timestamp: The record's timestamp, as for `Producer.send`. Defaults to the driver's current time.
            partition: The partition to write to. By default the producer chooses it.
            run: If false, do not process the record until `run` is called. Use this to give the application
                several records together.
            headers: The record's headers, as a dict or `(name, value)` pairs.
        """
        self._producer.send(
            topic,
            value if value is None or isinstance(value, bytes) else self._formats[topic].encode_one(value),
            key=None if key is None else self._encoded_key(topic, key),
            timestamp=self._now_ms if timestamp is None else timestamp,
            partition=partition,
            headers=headers,
        ).result()
        if run:
            self.run()

    def _encoded_key(self, topic: str, key: Any) -> bytes:
        format = self._key_formats.get(topic)
        data = None if format is None else _serialized_key(format, key)
        if data is None:
            return written_key(key)
        with suppress(TypeError):  # only its own serde can encode this key
            self._plain_keys[data] = written_key(key)
        return data

    def run(self) -> None:
        """Run the application until it has processed all available records."""
        idle = 0
        while idle < 2:  # the first step may only have joined the group
            idle = 0 if self._engine.step(0.05 if not self._engine.tasks else 0.0) else idle + 1

    def read(self, topic: str) -> list[tuple[Any, Any]]:
        """Return the keys and values written to a topic since the last call to `read` or `records`.

        Keys and values are decoded as JSON if possible, or else as UTF-8. Other data is returned as bytes.
        A key that `send` has serialized in an input's format is converted back first.

        Args:
            topic: The name of the topic.

        Returns:
            A `(key, value)` tuple for each record, sorted by partition and offset. The list is empty if the
            topic does not exist.
        """
        plain_keys = {} if self._has_plain_keys(topic) else self._plain_keys
        return [
            (decoded(_plain_key(record.key, plain_keys)), decoded(record.value))
            for record in self.records(topic)
        ]

    def _has_plain_keys(self, topic: str) -> bool:
        """Return whether a topic gets only plain keys. These can equal others: `b"7"` is 55 in MessagePack."""
        program = self._app.program
        sinks = [node for node in program.topology.nodes if node.kind == "to"]
        if topic in program.outputs:
            sinks = [node for node in sinks if node.detail == repr(topic)]
        elif topic in self._formats:
            return _is_plain(self._key_formats.get(topic))
        else:
            sinks = [node for node in sinks if node.detail not in map(repr, program.outputs)]
        return bool(sinks) and all(_is_plain(node.key_format) for node in sinks)

    def records(self, topic: str) -> list[Record]:
        """Return the records written to a topic since the last call to `read` or `records`.

        Unlike `read`, this returns complete records, with their timestamps and raw bytes.

        Args:
            topic: The name of the topic.

        Returns:
            The records, sorted by partition and offset. The list is empty if the topic does not exist.
        """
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
        """Restart the application from its last commit, as after a crash."""
        self._engine.reopen()
        self.run()

    def close(self) -> None:
        """Stop the application and close the driver's cluster."""
        self._cleanup.close()


def _is_plain(format: Format | None) -> bool:
    """Return whether the driver takes the keys of a format to be in plain form (see `values.keys`)."""
    if format is None or isinstance(format, ComputedKeys) or uses_registry(format):
        return True
    return _is_plain(format.joined) if format.name == "bytes" else format.is_text


def _serialized_key(format: Format, key: Any) -> bytes | None:
    """Serialize a key as a producer would, or return None if its plain form is to be written."""
    if isinstance(key, bytes) or _is_plain(format):
        return None
    if not format.is_binary:
        with suppress(Exception):  # a custom serde may raise any error
            read = format.decode_one(written_key(key))
            is_serialized_text = isinstance(key, str) and (
                not isinstance(read, str) or format.encode_one(read) == key.encode()
            )
            if read == key or is_serialized_text:
                return None
    serialize = resolve_serializer(format.codec, "key") or written_key
    try:
        return serialize(key)
    except SerializationError:  # a test may send a faulty key on purpose
        return None


def _plain_key(key: bytes | None, plain_keys: Mapping[bytes, bytes]) -> bytes | None:
    """Return the plain form of an output key, which may end with the times of a window."""
    if key is None:
        return None
    start, mark, times = key.rpartition(WINDOW_MARK)
    return plain_keys.get(key, plain_keys.get(start, start) + mark + times if mark else key)


def decoded(data: bytes | None) -> Any:
    """Decode stored bytes as JSON if possible, or else as UTF-8. Return other data unchanged."""
    if data is None:
        return None
    try:
        return msgspec.json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError):
        pass
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


__all__ = ["TopologyDriver"]
