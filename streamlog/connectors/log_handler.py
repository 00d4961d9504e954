"""A `logging` handler that writes an application's log records to a topic.

    logger.warning("late", extra={"order": 7})  -->  emit  -->  queue  --background thread-->  topic

    {"@timestamp": "2026-05-01T12:00:00.000Z", "log.level": "warning", "message": "late", "order": 7, ...}

Invariants:
 1. Logging never blocks on the topic. Records are queued; if the queue is full, they are dropped, and
    their number is written once there is space again.
 2. Records logged by streamlog itself, or by a sink that reads the same topic, are ignored. Otherwise each
    record would trigger another one.
 3. The queue is flushed when the cluster is closed and when the interpreter exits.
 4. A forked child starts with an empty queue. If the cluster is exclusive, it writes its records to stderr.

Modeled on `logging.handlers.QueueHandler`. Field names follow the Elastic Common Schema.
"""

import logging
import os
import sys
import weakref
from collections import deque
from contextlib import suppress
from datetime import UTC
from typing import Any, Final

import msgspec

from streamlog.client.cluster.worker_exit import worker_exit
from streamlog.client.handles import Handle, name_of
from streamlog.client.services.internals import (
    AsyncCluster,
    before_closing,
    blocking_of,
    internal_producer,
    is_remote,
    is_shared,
    runtime_of,
)
from streamlog.connectors.running.connector import TOPICS_READ
from streamlog.dates import datetime
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural
from streamlog.runtime import Service
lazy from streamlog.client.cluster.cluster import Cluster

FLUSH_MS_MAX: Final = 10_000
"""Maximum time to wait at exit for a send in progress."""
STANDARD_ATTRIBUTES: Final = frozenset(logging.makeLogRecord({}).__dict__) | {
    "message",
    "asctime",
    "taskName",
}
"""The standard `LogRecord` attributes. Any other attribute was passed in `extra`."""

type Waiting = tuple[bytes, int]
"""A queued value and its timestamp in milliseconds."""


class LogHandler(logging.Handler):
    """Send log records to a topic as JSON objects, or as strings if a formatter is set.

    Args:
        cluster: The cluster to write to.
        topic: The destination topic. It is created if it does not exist.
        level: The minimum level, in any form that `setLevel` accepts.
        buffer_memory: Maximum size of the queued records, in bytes. Further records are dropped.

    Example:
        ```python
        logging.getLogger().addHandler(connectors.LogHandler(cluster, "lines"))
        ```
    """

    def __init__(
        self,
        cluster: Cluster | AsyncCluster,
        topic: str | Handle,
        level: int | str = logging.NOTSET,
        buffer_memory: int = 1 << 25,
    ) -> None:
        super().__init__(level)
        cluster = blocking_of(cluster)
        topic = name_of(topic)
        if topic not in cluster.topics:
            cluster.create_topic(topic, exist_ok=True)
        self._topic = topic
        self._buffer_memory = buffer_memory
        self._cluster, self._reconnects = weakref.ref(cluster), is_shared(cluster) or is_remote(cluster)
        self._is_closed = False
        self._explained_in = 0
        """The forked process that has explained why it writes to stderr."""
        self._producer = internal_producer(cluster)
        self._start(cluster)

    def _start(self, cluster: Cluster) -> None:
        """Create the state that belongs to one process."""
        self._waiting: deque[Waiting] = deque()
        self._added_bytes = self._discarded = 0  # updated only by logging threads
        self._taken_bytes = self._failed = self._reported = 0  # updated only by the sender, to avoid races
        runtime = runtime_of(cluster)
        self._sending = runtime.lock()
        self._service = Service(runtime, "streamlog-log-handler", self._step)
        self._unregister = before_closing(cluster, self._close)
        self._process = os.getpid()
        worker_exit.queues.add(self)

    def _is_usable(self) -> bool:
        """Return whether this process can send. The caller holds the handler's lock."""
        if os.getpid() != self._process and self._reconnects and (cluster := self._cluster()) is not None:
            self._start(cluster)
        return os.getpid() == self._process

    @property
    def dropped(self) -> int:
        """The number of records that were discarded or could not be delivered."""
        return self._discarded + self._failed

    # -- called in the logging thread ------------------------------------------------------------------------

    def filter(self, record: logging.LogRecord) -> Any:
        """Return whether to handle a record.

        This runs before the handler's lock is acquired, which matters because the lock may be held during
        `flush`.
        """
        if record.name.partition(".")[0] == "streamlog" or self._topic in TOPICS_READ.get():
            return False
        return super().filter(record)

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a record for sending."""
        try:
            value = self._fields(record) if self.formatter is None else _encoded(self.format(record))
        except Exception:
            self.handleError(record)
            return
        if not (self._is_closed or self._is_usable()):
            self._write_to_stderr(record, value)
            return
        if self._is_closed or self._added_bytes - self._taken_bytes + len(value) > self._buffer_memory:
            self._discarded += 1
            return
        self._added_bytes += len(value)
        self._waiting.append((value, int(record.created * 1000)))
        try:
            self._service.wake()
        except RuntimeError:
            pass  # threads cannot start during interpreter shutdown; `_close` sends the record

    def _write_to_stderr(self, record: logging.LogRecord, value: bytes) -> None:
        """Write a record of a forked process that cannot use its parent's directory."""
        text = value.decode() + "\n"
        if self._explained_in != os.getpid():
            self._explained_in = os.getpid()
            text = (
                f"streamlog: this forked process logs to stderr, because it cannot reach the topic {self._topic!r}; "
                f"open the directory with shared=True\n{text}"
            )
        try:
            sys.stderr.write(text)
            sys.stderr.flush()
        except Exception:
            self._discarded += 1
            self.handleError(record)

    def _fields(self, record: logging.LogRecord) -> bytes:
        """Encode a record as JSON."""
        time = datetime.fromtimestamp(record.created, UTC)
        fields: dict[str, Any] = {
            "@timestamp": time.isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "log.level": record.levelname.lower(),
            "message": record.getMessage(),
            "log.logger": record.name,
            "log.origin.file.name": record.filename,
            "log.origin.file.line": record.lineno,
            "process.pid": record.process,
            "process.thread.name": record.threadName,
        }
        if record.exc_info and record.exc_info[0] is not None:
            fields["error.type"] = record.exc_info[0].__qualname__
            fields["error.message"] = str(record.exc_info[1])
            fields["error.stack_trace"] = record.exc_text or logging.Formatter().formatException(
                record.exc_info
            )
        elif record.stack_info:
            fields["error.stack_trace"] = record.stack_info
        extra = {name: value for name, value in record.__dict__.items() if name not in STANDARD_ATTRIBUTES}
        try:
            return msgspec.json.encode({**extra, **fields}, enc_hook=str)
        except TypeError, ValueError, RecursionError:  # non-string keys, lone surrogates, cycles
            strings = {
                name: value if isinstance(value, int) else str(value) for name, value in fields.items()
            }
            extras = {str(name): repr(value) for name, value in extra.items()}
            return msgspec.json.encode(
                {_clean(name): _clean(value) for name, value in {**extras, **strings}.items()}
            )

    # -- sending ---------------------------------------------------------------------------------------------

    def _step(self, now_ms: int) -> int | None:
        TOPICS_READ.set((self._topic,))
        with self._sending:
            self._send()
        return None

    def _send(self) -> None:
        """Send all queued records and wait for acknowledgment. New records accumulate in the meantime."""
        # With gevent, a forked child inherits this loop and the parent's queue.
        while self._waiting and os.getpid() == self._process:
            sent = []
            while self._waiting and os.getpid() == self._process:
                value, time_ms = self._waiting.popleft()
                self._taken_bytes += len(value)
                try:
                    sent.append(self._producer.send(self._topic, value, timestamp=time_ms))
                except StreamlogError:
                    self._failed += 1
            try:
                self._producer.flush()
            except StreamlogError:
                self._failed += sum(1 for future in sent if future.done() and future.exception() is not None)
            self._report_dropped()

    def _report_dropped(self) -> None:
        """Write the number of records that the topic lacks since the last report."""
        if not (count := self.dropped - self._reported):
            return
        message = f"the log handler has dropped {plural(count, 'record')}"
        record = logging.LogRecord(__name__, logging.WARNING, __file__, 0, message, None, None)
        record.dropped = count
        value = _encoded(message)
        with suppress(Exception):  # a formatter may need other attributes
            value = self._fields(record) if self.formatter is None else _encoded(self.format(record))
        with suppress(StreamlogError):  # the next batch tries again
            self._producer.send(self._topic, value).result()
            self._reported += count

    def flush(self) -> None:
        """Block until all queued records are delivered.

        Give up if a send that is already in progress does not finish within ten seconds.
        """
        if os.getpid() == self._process and self._sending.acquire(timeout=FLUSH_MS_MAX / 1000):
            try:
                self._send()
            finally:
                self._sending.release()

    def close(self) -> None:
        """Send the queued records. The handler remains usable until its cluster is closed.

        `logging.config.dictConfig` closes every handler, including those that stay attached to a logger.
        """
        self.flush()

    def _close(self) -> None:
        """Send the queued records and stop accepting new ones."""
        self.acquire()  # wait for any `emit` call in progress
        was_closed, self._is_closed = self._is_closed, True
        self.release()
        if os.getpid() == self._process and not was_closed:
            self.flush()
            self._unregister()
            self._service.stop(FLUSH_MS_MAX)
            try:
                self._producer.close()
            except StreamlogError:
                pass  # `_send` has already counted the failures
        super().close()


def _clean(value: Any) -> Any:
    return value.encode("utf-8", "replace").decode() if isinstance(value, str) else value


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "replace")
