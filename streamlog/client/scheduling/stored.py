"""The stored format of a share group's scheduled jobs.

The jobs are in one compacted partition of the topic `_streamlog_scheduled-<group>-<digest>`. `<group>` is the
start of the group id, with "-" for anything but ASCII letters and digits, and `<digest>` is the first 32
hexadecimal digits of the id's SHA-256. The mover's transactional id, lock, state store and (on Kafka) consumer
group have the same name.

    record      key                                                        value
    job         3 big-endian unsigned 64-bit integers: the due time and    `Job`, as a MessagePack array
                the time of scheduling, in microseconds since the epoch,
                and a random number
    tombstone   the key of a job that was moved or postponed               null
    summary     "summary"                                                  `Summary`, as a MessagePack array

One transaction writes due jobs to their topics, their tombstones and a summary. A job that its topic rejects
is written to this topic again instead, under a later due time. Fields may be appended to both arrays.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.client.producing.outgoing import headers_bytes
from streamlog.errors import InvalidRecordError, RecordTooLargeError

if TYPE_CHECKING:
    from streamlog.config import TopicConfig
    from streamlog.runtime import Runtime

JOB_KEY_BYTES: Final = 24
SUMMARY_KEY: Final = b"summary"
DUE_US_MAX: Final = 2**62
BATCH_OVERHEAD_BYTES: Final = 100
"""An allowance for the framing of a batch with one record."""
REQUEST_BYTES_MAX: Final = 1 << 29
"""The `max_request_size` of internal producers. The application's own limit is checked when it adds a job."""


class Job(msgspec.Struct, frozen=True, array_like=True):
    """A serialized record and its destination."""

    topic: str
    partition: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]
    postponements: int = 0
    topic_id: str = ""
    """If set, the job is dropped when its topic has been recreated."""

    @property
    def size_bytes(self) -> int:
        return len(self.key or b"") + len(self.value or b"") + headers_bytes(self.headers)

    def check(self, config: TopicConfig) -> None:
        """Raise an error if a topic with these options would reject the record."""
        size_bytes = self.size_bytes + BATCH_OVERHEAD_BYTES
        if size_bytes > config.max_message_bytes:
            raise RecordTooLargeError(
                f"a scheduled job of {size_bytes} bytes is larger than max.message.bytes="
                f"{config.max_message_bytes} of topic {self.topic!r}; increase that option",
                topic=self.topic,
                size_bytes=size_bytes,
                allowed_bytes=config.max_message_bytes,
            )
        if config.compacts and self.key is None:
            raise InvalidRecordError(
                f"topic {self.topic!r} is compacted, so a job for it needs a key", topic=self.topic
            )


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """The state of the schedule after a transaction."""

    offset: int = 0
    count: int = 0
    """The number of jobs before `offset` that are still waiting."""
    enqueued: tuple[tuple[str, int, int], ...] = ()
    """The (topic, partition, offset) of the last job in each partition where it may not be readable yet."""


def wall_us(runtime: Runtime) -> int:
    return runtime.clock.wall_ns() // 1000


def new_key(runtime: Runtime, due_us: int) -> bytes:
    """Return a unique key for a job."""
    parts = (due_us, wall_us(runtime), runtime.random.getrandbits(64))
    return b"".join(max(0, part).to_bytes(8, "big") for part in parts)


def key_after(due_us: int) -> bytes:
    """Return the bound below which the keys of all jobs that are due at this time sort."""
    return (due_us + 1).to_bytes(8, "big")


def due_us_of(key: bytes) -> int:
    return int.from_bytes(key[:8], "big")
