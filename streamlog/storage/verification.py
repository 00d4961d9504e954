"""Verify an LMDB environment against the storage format. This reads every byte and changes nothing.

    1. structure   all keys and headers, in one snapshot: key kinds, offsets, running maximum
                   timestamps, epochs, checkpoints
    2. bodies      all batches, in slices of a few MB with one snapshot each: CRC, decoding, and the
                   offsets and timestamps of the records; then their entries in a key index

A store can be verified while it is in use: the short first phase sees a single commit, and the long second
phase does not pin pages for long. `env_files.verify_file` checks LMDB's own pages, and
`cluster.readonly.verification` checks the state that is rebuilt from logs (the folds).

In a log that was never compacted, the batches are contiguous from start to end. A compacted log may have
gaps, and its batches' timestamps may be lower than the running maximum. A log counts as compacted if it has
a cleaner checkpoint or the caller lists it in `compacted`.
"""

from collections.abc import Callable, Collection, Iterator
from itertools import pairwise
from typing import Final

import msgspec

from streamlog.errors import CorruptStoreError, StreamlogError
from streamlog.format.batch import HEADER_BYTES, Batch, BatchHeader, parse_batch, parse_header
from streamlog.storage import key_index
from streamlog.storage.cleaner import load_cleaner_checkpoint
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.fold_checkpoints import is_piece
from streamlog.storage.keys import (
    ABORTED_BASE,
    BATCH_START,
    CHECKPOINT_BASE,
    DOOMED,
    ENVIRONMENT_LOG_ID,
    KEY,
    CheckpointKind,
    is_index_key,
    pack_key,
    unpack_key,
    unpack_running_max,
)
from streamlog.storage.log import LogCheckpoint, Reader, iterate_values, load_checkpoint

SLICE_BYTES: Final = 8 * 1024 * 1024
PROBLEMS_MAX: Final = 10_000
NO_OFFSET: Final = -1
_KINDS: Final = frozenset(int(kind) for kind in CheckpointKind)


class Problem(msgspec.Struct, frozen=True):
    """An inconsistency found by verification."""

    log_id: int
    offset: int
    """The last offset (the key) of the affected batch, or -1 for the log or its checkpoint."""
    what: str
    expected: str = ""
    actual: str = ""
    environment: str = ""
    topic: str = ""
    partition: int = -1

    @property
    def place(self) -> str:
        """A human-readable description of the location."""
        if self.log_id == ENVIRONMENT_LOG_ID:
            return self.environment or "store"
        log = f"{self.topic}-{self.partition}" if self.topic else f"log {self.log_id}"
        batch = "" if self.offset < 0 else f", batch ending at {self.offset}"
        return f"{self.environment}: {log}{batch}" if self.environment else log + batch

    def __str__(self) -> str:
        text = f"{self.place}: {self.what}"
        if self.expected:
            return f"{text}: expected {self.expected}, found {self.actual}"
        return f"{text}: {self.actual}" if self.actual else text


class LogReport(msgspec.Struct):
    """A summary of one log's contents."""

    log_id: int
    batches: int = 0
    records: int = 0
    size_bytes: int = 0
    first_offset: int = NO_OFFSET
    """Base offset of the oldest batch."""
    end_offset: int = 0
    """The offset after the newest batch."""
    hidden_batches: int = 0
    """The batches entirely below the log start offset. They await deletion and are not a problem."""
    checkpoint: LogCheckpoint | None = None
    running_max: int = -1
    leader_epoch: int = -1
    was_compacted: bool = False
    is_doomed: bool = False
    """Whether deletion of the log has started but not finished."""


class EnvironmentReport(msgspec.Struct):
    """A summary of one environment's contents, and the problems found in it."""

    name: str
    logs: dict[int, LogReport] = {}
    problems: list[Problem] = []
    batches_checked: int = 0
    bytes_checked: int = 0

    @property
    def size_bytes(self) -> int:
        return sum(log.size_bytes for log in self.logs.values())

    def add(self, log_id: int, offset: int, what: str, expected: object = "", actual: object = "") -> None:
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(Problem(log_id, offset, what, str(expected), str(actual), self.name))


class Dumped(msgspec.Struct, frozen=True):
    """One stored batch. `header` and `batch` are None if they cannot be parsed."""

    last_offset: int
    running_max_timestamp: int
    size_bytes: int
    header: BatchHeader | None
    batch: Batch | None
    error: str = ""


type OnBytes = Callable[[str, int], object]
"""A callback run between slices, with the environment's name and the bytes checked since the last call."""


def verify_environment(
    environment: Environment, name: str = "", compacted: Collection[int] = (), on_bytes: OnBytes | None = None
) -> EnvironmentReport:
    """Verify a whole environment and return a report.

    `compacted` has the ids of the logs whose topics are currently compacted. Corruption is reported, not
    raised. Raises ClosedError or StorageError.
    """
    report = check_structure(environment, name, compacted)
    for log_id in list(report.logs):
        check_bodies(environment, report, log_id, on_bytes)
    return report


# -- structure -----------------------------------------------------------------------------------------------


def check_structure(
    environment: Environment, name: str = "", compacted: Collection[int] = ()
) -> EnvironmentReport:
    """Check every key, header and checkpoint in a single snapshot."""
    report = EnvironmentReport(name)
    with environment.snapshot() as snapshot:
        try:
            _walk_keys(snapshot, report, compacted)
            for log in report.logs.values():
                _check_checkpoint(snapshot, report, log)
        except EngineError as error:
            report.add(
                ENVIRONMENT_LOG_ID,
                NO_OFFSET,
                "LMDB cannot read the rest of the store",
                actual=environment.named(error),
            )
    return report


def _walk_keys(reader: Reader, report: EnvironmentReport, compacted: Collection[int]) -> None:
    log = LogReport(ENVIRONMENT_LOG_ID)
    cursor = reader.cursor()
    found = cursor.first()
    while found:
        key, value = cursor.item()
        if len(key) != KEY.size:
            if not is_index_key(key):  # `key_index.problems` checks those
                report.add(
                    ENVIRONMENT_LOG_ID, NO_OFFSET, "unknown key", f"{KEY.size} bytes", bytes(key).hex()
                )
        else:
            log_id, number = unpack_key(key)
            if log_id == ENVIRONMENT_LOG_ID:
                if not CHECKPOINT_BASE <= number < ABORTED_BASE:  # `store_audit` checks these keys
                    report.add(log_id, NO_OFFSET, "unknown key", "a log id >= 1", bytes(key).hex())
            else:
                if log_id != log.log_id:
                    log = LogReport(log_id)
                    report.logs[log_id] = log
                    log.was_compacted = (
                        log_id in compacted or load_raw(reader, log_id, CheckpointKind.CLEANER) is not None
                    )
                if number < CHECKPOINT_BASE:
                    _check_header(report, log, number, value)
                elif number == DOOMED:
                    log.is_doomed = True
                elif number >= ABORTED_BASE:
                    pass  # aborted transactions, checked by `cluster.readonly.verification`
                elif number - CHECKPOINT_BASE not in _KINDS and not is_piece(number - CHECKPOINT_BASE):
                    report.add(
                        log_id,
                        NO_OFFSET,
                        "unknown checkpoint kind",
                        ", ".join(map(str, sorted(_KINDS))),
                        number - CHECKPOINT_BASE,
                    )
        found = cursor.next()


def load_raw(reader: Reader, log_id: int, kind: CheckpointKind) -> bytes | None:
    """Return the raw bytes of a checkpoint, or None if there is none."""
    return reader.get(pack_key(log_id, CHECKPOINT_BASE + kind))


def _check_header(report: EnvironmentReport, log: LogReport, last_offset: int, value: memoryview) -> None:
    log.batches += 1
    log.size_bytes += max(0, len(value) - BATCH_START)
    previous_end = log.end_offset
    previous_max = log.running_max
    is_first = log.first_offset < 0
    log.end_offset = last_offset + 1
    try:
        header = parse_header(value, BATCH_START)
    except StreamlogError as error:
        report.add(log.log_id, last_offset, "the batch header is invalid", actual=error)
        return
    running_max: int = unpack_running_max(value)[0]
    if header.last_offset != last_offset:
        report.add(
            log.log_id,
            last_offset,
            "the batch's last offset does not match its key",
            last_offset,
            header.last_offset,
        )
        return  # its base offset cannot be trusted either
    log.records += header.record_count
    if is_first:
        log.first_offset = header.base_offset
    elif header.base_offset < previous_end:
        report.add(
            log.log_id,
            last_offset,
            "the batch overlaps the previous batch",
            f"a base offset >= {previous_end}",
            header.base_offset,
        )
    elif header.base_offset > previous_end and not log.was_compacted:
        report.add(
            log.log_id,
            last_offset,
            "offsets before the batch are missing",
            f"base offset {previous_end}",
            header.base_offset,
        )
    is_untouched = header.record_count == header.last_offset_delta + 1 and header.base_offset == previous_end
    lowest = max(previous_max, header.max_timestamp if header.record_count else -1)
    if running_max < lowest:
        report.add(
            log.log_id, last_offset, "the running maximum timestamp is too low", f">= {lowest}", running_max
        )
    elif not is_first and is_untouched and running_max > lowest:
        report.add(log.log_id, last_offset, "the running maximum timestamp is too high", lowest, running_max)
    if header.leader_epoch < log.leader_epoch:
        report.add(
            log.log_id,
            last_offset,
            "the leader epoch decreases",
            f">= {log.leader_epoch}",
            header.leader_epoch,
        )
    log.running_max = max(previous_max, running_max)
    log.leader_epoch = max(log.leader_epoch, header.leader_epoch)


def _check_checkpoint(reader: Reader, report: EnvironmentReport, log: LogReport) -> None:
    log_id = log.log_id

    def wrong(what: str, expected: object, actual: object) -> None:
        report.add(log_id, NO_OFFSET, what, expected, actual)

    try:
        checkpoint = load_checkpoint(reader, log_id)
        log.checkpoint = checkpoint
        cleaner = load_cleaner_checkpoint(reader, log_id)
    except CorruptStoreError as error:
        wrong("a checkpoint cannot be read", "", error)
        return
    if checkpoint is None:
        wrong("the checkpoint is missing", "a checkpoint after the newest batch", "none")
        return
    start = checkpoint.log_start_offset
    high_watermark = checkpoint.high_watermark
    end = checkpoint.log_end_offset
    if not 0 <= start <= high_watermark <= end:
        wrong(
            "the checkpoint's offsets are out of order",
            "start <= high watermark <= end",
            f"{start}, {high_watermark}, {end}",
        )
    if checkpoint.size_bytes != log.size_bytes:
        wrong("the checkpoint's size does not match the batches", log.size_bytes, checkpoint.size_bytes)
    if cleaner is not None and cleaner.first_dirty_offset > end:
        wrong("the cleaner checkpoint is past the log end offset", f"<= {end}", cleaner.first_dirty_offset)
    if log.batches == 0:
        if start < end and not log.was_compacted:
            wrong("there are no batches", f"batches from {start} to {end}", "none")
        return
    if end < log.end_offset or (end > log.end_offset and not log.was_compacted):
        wrong("the checkpoint's log end offset does not match the newest batch", log.end_offset, end)
    if start < log.first_offset and not log.was_compacted:
        wrong(
            "offsets at the start are missing",
            f"a batch that contains offset {start}",
            f"the first batch at offset {log.first_offset}",
        )
    if checkpoint.max_timestamp != log.running_max:
        wrong(
            "the checkpoint's maximum timestamp does not match the newest batch",
            log.running_max,
            checkpoint.max_timestamp,
        )
    if checkpoint.leader_epoch < log.leader_epoch:
        wrong(
            "the checkpoint's leader epoch is lower than that of the batches",
            f">= {log.leader_epoch}",
            checkpoint.leader_epoch,
        )


# -- bodies --------------------------------------------------------------------------------------------------


def check_bodies(
    environment: Environment, report: EnvironmentReport, log_id: int, on_bytes: OnBytes | None = None
) -> None:
    """Check the body of every batch that was in a log when its structure was checked."""
    log = report.logs.get(log_id)
    if log is None or log.batches == 0:
        return
    headless = {
        problem.offset for problem in report.problems if problem.log_id == log_id and "header" in problem.what
    }
    hidden_below = -1 if log.checkpoint is None else log.checkpoint.log_start_offset
    for slice_ in _slices(environment, log_id, 0, log.end_offset):
        slice_bytes = 0
        for last_offset, _, data in slice_:
            slice_bytes += len(data)
            log.hidden_batches += last_offset < hidden_below
            if last_offset not in headless:
                for what, expected, actual in _body_problems(data):
                    report.add(log_id, last_offset, what, expected, actual)
        report.batches_checked += len(slice_)
        report.bytes_checked += slice_bytes
        if on_bytes is not None:
            on_bytes(report.name, slice_bytes)
    for last_offset, what in key_index.problems(environment, log_id):
        report.add(log_id, last_offset, what)


def _body_problems(data: bytes) -> Iterator[tuple[str, object, object]]:
    try:
        batch = parse_batch(data)
    except StreamlogError as error:
        yield "the batch is corrupt", "", error
        return
    try:
        columns = batch.columns()
    except StreamlogError as error:
        yield "the records cannot be decoded", "", error
        return
    offsets = list(columns.offsets)
    timestamps = list(columns.timestamps)
    if len(offsets) != batch.record_count:
        yield "the record count does not match the batch header", batch.record_count, len(offsets)
    if any(after <= before for before, after in pairwise(offsets)):
        yield "the record offsets are not increasing", "increasing offsets", offsets[:100]
    if offsets and not 0 <= offsets[0] <= offsets[-1] <= batch.last_offset_delta:
        yield (
            "record offsets are outside the batch's range",
            f"0 to {batch.last_offset_delta}",
            f"{offsets[0]} to {offsets[-1]}",
        )
    if timestamps and max(timestamps) > batch.max_timestamp:
        yield (
            "a record's timestamp exceeds the batch's maximum timestamp",
            f"<= {batch.max_timestamp}",
            max(timestamps),
        )


def _slices(
    environment: Environment, log_id: int, start_offset: int, end_offset: int
) -> Iterator[list[tuple[int, int, bytes]]]:
    """Yield lists of (last offset, running maximum, batch) for the keys in [start_offset, end_offset).

    Each list has a few MB and is read in its own snapshot.
    """
    while start_offset < end_offset:
        slice_: list[tuple[int, int, bytes]] = []
        bytes_left = SLICE_BYTES
        with environment.snapshot() as snapshot:
            cursor = snapshot.cursor()
            found = cursor.set_range(pack_key(log_id, start_offset))
            while True:
                if not found or bytes_left <= 0:
                    break
                key, value = cursor.item()
                if len(key) != KEY.size or bytes(key) >= pack_key(log_id, end_offset):
                    break
                last_offset = unpack_key(key)[1]
                running_max = unpack_running_max(value)[0] if len(value) >= BATCH_START else -1
                slice_.append((last_offset, running_max, bytes(value[BATCH_START:])))
                bytes_left -= len(value) + HEADER_BYTES
                start_offset = last_offset + 1
                found = cursor.next()
        if not slice_:
            return
        yield slice_


# -- dumping, rebuilding -------------------------------------------------------------------------------------


def dump_slices(
    environment: Environment, log_id: int, start_offset: int, end_offset: int | None
) -> Iterator[list[Dumped]]:
    """Yield the stored batches that end in [start_offset, end_offset), including corrupt ones.

    They come in lists of a few MB. No snapshot is held while the caller processes a list.
    """
    for slice_ in _slices(
        environment, log_id, start_offset, CHECKPOINT_BASE if end_offset is None else end_offset
    ):
        yield [_dumped(*stored) for stored in slice_]


def _dumped(last_offset: int, running_max: int, data: bytes) -> Dumped:
    header: BatchHeader | None = None
    batch: Batch | None = None
    error = ""
    try:
        header = parse_header(data)
        batch = parse_batch(data)
    except StreamlogError as reason:
        error = str(reason)
    return Dumped(last_offset, running_max, len(data), header, batch, error)


def rebuild_checkpoint(reader: Reader, log_id: int) -> LogCheckpoint | None:
    """Compute a log's checkpoint from its batches, or return None if it has none.

    All stored batches are assumed to be replicated.
    """
    report = EnvironmentReport("")
    log = LogReport(log_id)
    for last_offset, value in iterate_values(reader, log_id):
        _check_header(report, log, last_offset, value)
    if log.batches == 0:
        return None
    start = max(0, log.first_offset)
    return LogCheckpoint(
        start, log.end_offset, log.end_offset, log.size_bytes, log.running_max, log.leader_epoch
    )
