"""The stored format of a share group's scheduled jobs.

The jobs are in one compacted partition of the topic `_streamlog_scheduled-<group>-<digest>`. `<group>` is the
start of the group id, with "-" for anything but ASCII letters and digits, and `<digest>` is the first 32
hexadecimal digits of the id's SHA-256. The mover's transactional id, lock, state store and (on Kafka) consumer
group have the same name.

    record       key                                  value                  writer
    job          0xFF, "j" and the job's ID           `Job`                  any process
    cancelled    the same                             `Job` without a topic  any process
    progress     0xFF, "p" and a periodic job's key   `Progress`             the mover
    tombstone    any of those                         null                   the mover
    summary      "summary"                            `Summary`              the mover

Values are MessagePack arrays, to which fields may be appended. A job can also have a key of three big-endian
unsigned 64-bit integers: its due time and the time of scheduling, in microseconds since the epoch, and a random
number. Its ID is then that key in hexadecimal.

One transaction writes due jobs to their topics, their tombstones or progress, and a summary. A job that its
topic rejects gets a later due time instead. Since only the mover writes tombstones, its summary can count them.
"""

import re
from typing import Final

import msgspec

from streamlog.client.groups.error_policy import reject_argument
from streamlog.client.producing.outgoing import headers_bytes
from streamlog.client.scheduling.recurrence import Recurrence
from streamlog.core.cluster.cluster_image import SCHEDULE_PREFIX as SCHEDULE_PREFIX
from streamlog.core.kafka_types import is_storable
from streamlog.core.share.schedule_topic import schedule_name as schedule_name
from streamlog.errors import InvalidRecordError, RecordTooLargeError
lazy from streamlog.config import TopicConfig
lazy from streamlog.runtime import Runtime

RETRIES_SUFFIX: Final = " (retries)"
"""On Kafka, delayed retries are scheduled under the group's id with this suffix."""
JOB_PREFIX: Final = b"\xffj"
PROGRESS_PREFIX: Final = b"\xffp"
TIMED_KEY_BYTES: Final = 24
ID_BYTES_MAX: Final = 255
ID_HEADER: Final = "__streamlog.schedule.id"
DUE_HEADER: Final = "__streamlog.schedule.due"
"""The first two headers of a periodic job's records: its ID, and the due time in ISO 8601."""
SUMMARY_KEY: Final = b"summary"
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
    due_us: int | None = None
    """The due time, or that of the first occurrence. None if it is in the key."""
    recurrence: Recurrence | None = None
    skip_if_unfinished: bool = False

    @property
    def is_cancelled(self) -> bool:
        """Whether this only replaces a cancelled job, until the mover removes it at `due_us`."""
        return not self.topic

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


class Occurrence(msgspec.Struct, frozen=True, array_like=True):
    """The record that was enqueued for a periodic job."""

    topic: str
    topic_id: str
    partition: int
    offset: int


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The next occurrence of a periodic job. It has its own key, so that declaring the job cannot undo it."""

    recurrence: Recurrence
    due_us: int
    postponements: int = 0
    postponed_from_us: int = 0
    """The original due time of an occurrence that was postponed."""
    last: Occurrence | None = None
    """The latest occurrence of a job with `skip_if_unfinished`."""


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """The state of the schedule after a transaction."""

    offset: int = 0
    count: int = 0
    """The number of jobs before `offset` that are still waiting."""
    enqueued: tuple[tuple[str, int, int], ...] = ()
    """The (topic, partition, offset) of the last job in each partition where it may not be readable yet."""
    tombstones: int = 0
    """The number of tombstones that have ever been written."""


def wall_us(runtime: Runtime) -> int:
    return runtime.clock.wall_ns() // 1000


def new_id(runtime: Runtime) -> str:
    """Return a unique ID for a job."""
    return f"{wall_us(runtime) // 1000:011x}{runtime.random.getrandbits(52):013x}"


def key_of(job_id: object) -> bytes:
    """Return the key of the job with an ID, or raise ConfigError."""
    if not (isinstance(job_id, str) and is_storable(job_id) and 0 < len(job_id.encode()) <= ID_BYTES_MAX):
        reject_argument("id", job_id, f"a string of 1 to {ID_BYTES_MAX} bytes")
    is_timed = re.fullmatch("[0-4][0-9a-f]{47}", job_id)
    return bytes.fromhex(job_id) if is_timed else JOB_PREFIX + job_id.encode()


def id_of(key: bytes) -> str:
    return key.removeprefix(JOB_PREFIX).decode(errors="replace") if key.startswith(JOB_PREFIX) else key.hex()


def is_job_key(key: bytes) -> bool:
    return key.startswith(JOB_PREFIX) or (len(key) == TIMED_KEY_BYTES and key < b"\xff")


def decoded_job(value: bytes) -> Job | None:
    """Decode a job. Return None if the value is not one."""
    try:
        return msgspec.msgpack.decode(value, type=Job)
    except msgspec.DecodeError, UnicodeError:
        return None
