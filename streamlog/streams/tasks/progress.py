"""The event-time progress of an input partition, which is committed as the metadata of its offset.

It is part of the same transaction as the task's output. A restarted task therefore resumes with the same
stream time, and other processes can derive watermarks from it, without control records in any topic.

Format: a JSON object with the fields of `TimeProgress`, followed by a semicolon. The terminator is needed because
confluent-kafka can return metadata with arbitrary characters appended. A long object is replaced by "z" and
its zlib-compressed form in Base64.

Format 1 stored only the highest record
timestamp, as a decimal number.
"""

import re
import zlib
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable
from typing import Final

import msgspec

from streamlog.streams.tasks.stream_time import UNLIMITED

NEVER: Final = -1
PLAIN_BYTES_MAX: Final = 1_024
"""Longer metadata is compressed, because brokers accept only 4,096 characters by default."""


class SavedTime(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The stream time of one step.

    Attributes:
        now_ms: The stream time.
        newest_ms: The highest timestamp seen. Stores restore this from their changelogs instead.
        active_ms: For a writer of a repartition topic, the wall-clock time of its last record.
        ceiling_ms: For such a writer, a time before which it has nothing left to write.
        has_open_windows: For such a writer, whether it will emit windows once its input is idle.
    """

    now_ms: int
    newest_ms: int = -1
    active_ms: int = NEVER
    ceiling_ms: int = UNLIMITED
    has_open_windows: bool = False


class Route(msgspec.Struct, frozen=True, array_like=True):
    """The path from an input partition to a topic that its task writes. See `Lineage` for the fields."""

    delay_ms: int
    is_retimed: bool
    holds_results: bool = False


class TimeProgress(msgspec.Struct, frozen=True, omit_defaults=True):
    """The progress of one input partition.

    Attributes:
        time_ms: The highest event time of the processed records.
        bound_ms: No unprocessed record will be ordered before this time.
        active_ms: The wall-clock time at which a record was last processed.
        watermark_ms: For a topic with a watermark, its value at the committed offset.
        done: For a repartition topic, the records after the committed offset that are already processed.
            See `reorder_buffer.py`.
        passed: How many of the offsets after the committed one need no processing.
        clocks: The stream times of the task's steps. All partitions of a task store the same ones.
        routes: The repartition topics and output clocks that the partition's records reach, if other
            applications follow this one.
        timers: The time of the next tick of each of the task's timers.
        skips_idle: Whether `watermark_ms` is the minimum over the topic's partitions, which this one follows.
    """

    time_ms: int = -1
    bound_ms: int = -1
    active_ms: int = NEVER
    watermark_ms: int = -1
    done: tuple[tuple[int, int, int], ...] = ()
    clocks: dict[str, SavedTime] = {}
    passed: int = 0
    routes: dict[str, Route] | None = None
    timers: dict[str, int] = {}
    skips_idle: bool = False

    def encode(self) -> str:
        """Return the metadata string."""
        data = _encode(self)
        if len(data) > PLAIN_BYTES_MAX:
            data = b"z" + b2a_base64(zlib.compress(data), newline=False)
        return data.decode() + ";"


_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(TimeProgress).decode


def decode_progress(metadata: str, uses_record_time: bool) -> TimeProgress:
    """Parse committed metadata. Metadata of another kind, as after an offset reset, means no progress.

    Args:
        metadata: The metadata string.
        uses_record_time: Whether the event time of this partition is its records' own timestamp. Otherwise
            the time in format 1 is not an event time, and is ignored.
    """
    if found := re.match("[0-9]{1,13}", metadata):
        return TimeProgress(int(found[0]) if uses_record_time else -1)
    text = metadata.partition(";")[0]
    try:
        return _decode(zlib.decompress(a2b_base64(text[1:])) if text.startswith("z") else text)
    except ValueError, zlib.error, msgspec.DecodeError:
        return TimeProgress()


def highest_times(partitions: Iterable[TimeProgress]) -> dict[str, int]:
    """Return the highest stream time of each step among some partitions, by its key in `clocks`."""
    highest: dict[str, int] = {}
    for progress in partitions:
        for key, saved in progress.clocks.items():
            highest[key] = max(saved.now_ms, highest.get(key, -1))
    return highest
