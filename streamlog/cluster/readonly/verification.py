"""Verify a cluster directory: check every batch, index and checkpoint, and the state derived from logs.

    stores      missing, stale and foreign stores, and in-sync replicas that lack records (`store_audit`)
    files       the journal, and LMDB's own pages (`lmdb verify`), only if the directory has no owner
    logs        `storage.verification` on each environment; the metadata log maps logs to partitions
    folds       the cluster image and the groups, replayed both from the start of their logs and from
                their checkpoints; the results must be equal

A fold is state that is computed by replaying a log. The directory may be owned by this process, by another
one or by none. Corruption is reported, not raised. A log that belongs to no topic is an orphan and not a
problem: it is left by a deletion that is in progress or was interrupted, and the owner removes it.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

import msgspec

from streamlog.broker.controller.metadata import METADATA_LOG_ID, load_image_checkpoint
from streamlog.broker.controller.store_audit import Audit
from streamlog.cluster.readonly.groups import GroupsFold
from streamlog.cluster.readonly.owned_stores import audit_owned
from streamlog.cluster.readonly.reader import ClusterReader
from streamlog.cluster.readonly.stores import Stores, audit_environments, load_image, visible_commit
from streamlog.cluster.readonly.verifying_producers import check_producers
from streamlog.cluster.readonly.verifying_transactions import check_transactional_ids
from streamlog.config import ClusterConfig, TopicConfig
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC, ClusterImage
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.group.group_machine import GroupMachine
from streamlog.core.replica.leader_epochs import EpochEntry, EpochHistory
from streamlog.errors import ClosedError, CorruptRecordError, CorruptStoreError, StreamlogError
from streamlog.record import TopicPartition
from streamlog.runtime import new_lock
from streamlog.storage import log
from streamlog.storage.directory import absolute
from streamlog.storage.env import Environment
from streamlog.storage.env_files import verify_file
from streamlog.storage.filesystem import BROKER_PREFIX, METADATA, translated
from streamlog.storage.fold_checkpoints import load_fold
from streamlog.storage.journal_format import JOURNAL_FILE
from streamlog.storage.journal_inspection import inspect
from streamlog.storage.keys import CheckpointKind
from streamlog.storage.verification import (
    NO_OFFSET,
    EnvironmentReport,
    LogReport,
    Problem,
    check_bodies,
    check_structure,
)

_HEADERS_MAX: Final = 4096
"""The number of headers read per snapshot. A long snapshot keeps the owner from reusing freed pages."""


class ProgressReport(msgspec.Struct, frozen=True):
    """A progress report."""

    stage: str
    """One of "files", "structure", "batches" and "folds"."""
    environment: str
    done_bytes: int
    """The bytes of batches checked so far, in all environments."""
    total_bytes: int


type ProgressCallback = Callable[[ProgressReport], object]


class Orphan(msgspec.Struct, frozen=True):
    """A log that belongs to no topic."""

    environment: str
    log_id: int
    batches: int
    size_bytes: int


class DirectoryReport(msgspec.Struct):
    """A summary of a cluster's contents, and the problems found in it."""

    path: str
    owner_pid: int | None = None
    files_checked: bool = False
    topics: int = 0
    partitions: dict[TopicPartition, LogReport] = {}
    """The logs of all topics, including internal ones. Partitions that were never written to are omitted."""
    groups: int = 0
    batches: int = 0
    records: int = 0
    size_bytes: int = 0
    orphans: list[Orphan] = []
    problems: list[Problem] = []

    @property
    def is_sound(self) -> bool:
        return not self.problems


def verify_directory(path: Path | str, progress: ProgressCallback | None = None) -> DirectoryReport:
    """Run `verify_cluster` on a directory that is not open in this process.

    Raises NotAStreamlogDirectoryError and the other errors of opening a directory.
    """
    with ExitStack() as stack:
        try:
            reader = stack.enter_context(private_reader(path))
        except CorruptStoreError as error:
            problem = Problem(0, NO_OFFSET, "the directory cannot be opened", actual=str(error))
            return DirectoryReport(absolute(path), problems=[problem])
        return verify_cluster(reader, progress)


@contextmanager
def private_reader(path: Path | str) -> Iterator[ClusterReader]:
    """Open a directory that is not open in this process for reading."""
    lock = new_lock()
    reader = ClusterReader(Path(path), ClusterConfig.from_options({}), lambda: None, lock)
    try:
        with lock:
            reader.open()
        yield reader
    finally:
        with lock:
            reader.close()


def verify_cluster(
    reader: ClusterReader, progress: ProgressCallback | None = None, *, check_files: bool = True
) -> DirectoryReport:
    """Verify the cluster that `reader` has open.

    `progress` is called periodically, between snapshots. With `check_files`, LMDB's pages are checked too,
    provided that the directory has no owner. Raises ClosedError if `reader` is closed during the run.
    """
    return reader.with_stores(lambda stores: _Verification(reader, stores, progress).run(check_files))


class _Verification:
    """The state of one verification run."""

    def __init__(self, reader: ClusterReader, stores: Stores, progress: ProgressCallback | None) -> None:
        self._reader = reader
        self._stores = stores
        self._progress = progress
        self._report = DirectoryReport(str(reader.directory.path))
        self._groups: set[str] = set()  # a replicated group is found once in each store
        self._image = ClusterImage()
        self._names: dict[int, TopicPartition] = {}
        self._done_bytes = 0
        self._total_bytes = 0

    def run(self, check_files: bool) -> DirectoryReport:
        owner = self._reader.owner()
        self._report.owner_pid = None if owner is None else owner.pid
        broken = self._check_files() if check_files and owner is None and not self._stores.borrowed else {}
        audit = Audit() if METADATA in broken else self._audit(broken)
        environments = {
            f"{BROKER_PREFIX}{number}": broker for number, broker in sorted(self._stores.brokers.items())
        }
        environments[METADATA] = self._stores.metadata
        for name in (*broken, *(f"{BROKER_PREFIX}{number}" for number in audit.faults)):
            environments.pop(name, None)
        walked: dict[str, EnvironmentReport] = {}
        compacted = [] if METADATA in broken else self._compacted(self._load_image())
        for name, environment in environments.items():
            self._report_progress("structure", name)
            walked[name] = check_structure(environment, name, compacted)
        self._total_bytes = sum(found.size_bytes for found in walked.values())
        if METADATA not in broken:
            # Reload the image after checking the brokers' stores. If a topic still exists now, its logs were
            # not being deleted during that check.
            self._image = self._load_image()
            self._names = _names_in(self._image)
            self._check_image()
        self._report_audit(audit)
        for name, found in walked.items():
            for log_id in found.logs:
                check_bodies(environments[name], found, log_id, self._advance)
                self._check_epochs(name, environments[name], log_id)
                for what, expected, actual in check_producers(environments[name], log_id):
                    self._add_problem(name, log_id, what, expected, actual)
            self._take_over(name, found)
            if name != METADATA and METADATA not in broken:
                self._check_groups(name, environments[name])
                self._check_transactional_ids(name, environments[name])
        self._report.topics = len(self._image.topics)
        return self._report

    def _report_progress(self, stage: str, environment: str) -> None:
        if self._progress is not None:
            self._progress(ProgressReport(stage, environment, self._done_bytes, self._total_bytes))

    def _add_problem(
        self, environment: str, log_id: int, what: str, expected: object = "", actual: object = ""
    ) -> None:
        name = self._names.get(log_id, TopicPartition("", -1))
        self._report.problems.append(
            Problem(
                log_id, NO_OFFSET, what, str(expected), str(actual), environment, name.topic, name.partition
            )
        )

    def _audit(self, broken: dict[str, None]) -> Audit:
        """Audit all stores except the `broken` ones, which LMDB cannot read safely."""
        stores = self._stores
        intact = {number: store for number, store in stores.brokers.items() if store.path.name not in broken}
        try:
            if stores.borrowed:
                return audit_owned(self._reader.owner_here())
            audit = audit_environments(self._reader.directory, stores.metadata, intact, stores.unopened)
        except CorruptStoreError as error:
            self._add_problem(METADATA, 0, "the store does not match the brokers' stores", actual=error)
            return Audit()
        if audit.faults or audit.lagging:
            stores.check_unchanged()
        return audit

    def _report_audit(self, audit: Audit) -> None:
        for broker_id, fault in sorted(audit.faults.items()):
            self._add_problem(
                f"{BROKER_PREFIX}{broker_id}", 0, f"the store is {fault.kind.value}", actual=fault.reason
            )
        for log_id, lagging in audit.lagging.items():
            for broker_id in sorted(lagging - audit.faults.keys()):
                self._add_problem(
                    f"{BROKER_PREFIX}{broker_id}", log_id, "an in-sync replica lacks records that others have"
                )

    # -- files -----------------------------------------------------------------------------------------------

    def _check_files(self) -> dict[str, None]:
        """Return the environments with corrupt pages. Reading those through LMDB could crash the process."""
        self._report.files_checked = True
        broken: dict[str, None] = {}
        replayed = self._check_journal()
        for environment in (self._stores.metadata, *self._stores.brokers.values()):
            if environment.path.name in replayed:
                continue  # recovery discards its latest pages, and `check_structure` reads the others safely
            self._report_progress("files", environment.path.name)
            commit = visible_commit(environment)
            problems = verify_file(environment.path)
            if visible_commit(environment) != commit:
                # An owner has opened the store, so the pages just read may belong to different commits.
                owner = self._reader.owner()
                self._report.owner_pid = None if owner is None else owner.pid
                self._report.files_checked = False
                return broken
            for text in problems:
                broken[environment.path.name] = None
                self._add_problem(environment.path.name, 0, "the data file is corrupt", actual=text)
        return broken

    def _check_journal(self) -> list[str]:
        """Report damage to the journal, and return the stores that are read through it."""
        directory = self._reader.directory
        with translated(f"read the journal of {directory.location}", directory.location):
            found = inspect(directory.location)
        if self._reader.owner() is None:  # otherwise it may have been written meanwhile
            if found.damage:
                self._add_problem(JOURNAL_FILE, 0, "the journal is damaged", actual=found.damage)
            for part in found.corrections:
                self._add_problem(JOURNAL_FILE, 0, f"a bit has flipped in {part}; it is corrected on reading")
        return list(found.replays) if directory.replayed else []

    # -- logs ------------------------------------------------------------------------------------------------

    def _compacted(self, image: ClusterImage) -> list[int]:
        """Return the log ids of the topics that are currently compacted."""
        config = self._reader.config_in(image)
        return [
            partition.log_id
            for topic in image.topics.values()
            if TopicConfig.with_overrides(topic.config, config).compacts
            for partition in topic.partitions
        ]

    def _advance(self, name: str, done_bytes: int) -> None:
        self._done_bytes += done_bytes
        self._report_progress("batches", name)

    def _take_over(self, name: str, found: EnvironmentReport) -> None:
        report = self._report
        orphans: dict[int, None] = {}
        for log_id, walked in found.logs.items():
            report.batches += walked.batches
            report.records += walked.records
            report.size_bytes += walked.size_bytes
            partition = self._names.get(log_id)
            if partition is not None and name != METADATA and not walked.is_doomed:
                report.partitions[partition] = walked
            elif name != METADATA and self._names:
                orphans[log_id] = None
                report.orphans.append(Orphan(name, log_id, walked.batches, walked.size_bytes))
            elif name == METADATA and log_id != METADATA_LOG_ID:
                self._add_problem(name, log_id, "unknown log", f"log {METADATA_LOG_ID} only", f"log {log_id}")
        for problem in found.problems:
            if problem.log_id in orphans:
                continue  # a partly deleted log is expected to be inconsistent
            where = self._names.get(problem.log_id) if name != METADATA else None
            if where is not None:
                problem = msgspec.structs.replace(problem, topic=where.topic, partition=where.partition)
            report.problems.append(problem)

    def _check_epochs(self, name: str, environment: Environment, log_id: int) -> None:
        """Check that each batch has the leader epoch that the epoch list gives for its offset.

        An epoch without batches is valid: its leader wrote nothing, or its batches were deleted or compacted
        away. Batches below the log start offset are ignored, since they await deletion.
        """
        offset = 0
        while True:
            with environment.snapshot() as snapshot:
                value = log.get_extra(snapshot, log_id, CheckpointKind.LEADER_EPOCHS)
                if value is None:
                    return
                try:
                    checkpoint = log.load_checkpoint(snapshot, log_id)
                    offset = max(offset, 0 if checkpoint is None else checkpoint.log_start_offset)
                    entries = msgspec.msgpack.decode(value, type=list[tuple[int, int]])
                    headers = list(islice(log.iterate_headers(snapshot, log_id, offset), _HEADERS_MAX))
                except msgspec.DecodeError as error:
                    self._add_problem(
                        name, log_id, "the list of leader epochs cannot be decoded", actual=error
                    )
                    return
                except CorruptRecordError, CorruptStoreError:
                    return  # already reported
            history = EpochHistory(tuple(EpochEntry(*entry) for entry in entries))
            if any(not (a[0] < b[0] and a[1] < b[1]) for a, b in pairwise(entries)):
                self._add_problem(name, log_id, "the leader epochs are not increasing", actual=history)
                return
            for stored in headers:
                last_offset, epoch = stored.header.last_offset, stored.header.leader_epoch
                if history.epoch_of(last_offset) != epoch:
                    what = f"the list of leader epochs does not match the batch at offset {last_offset}"
                    self._add_problem(name, log_id, what, epoch, history.epoch_of(last_offset))
                    return
                offset = last_offset + 1
            if not headers:
                return

    # -- folds -----------------------------------------------------------------------------------------------

    def _load_image(self) -> ClusterImage:
        """Load the cluster image from as much of the metadata log as can be replayed."""
        image = ClusterImage()
        try:
            with self._stores.metadata.snapshot() as snapshot:
                load_image(snapshot, image, 0)
        except ClosedError:
            raise
        except StreamlogError:
            pass  # `_check_image` reports it
        return image

    def _check_image(self) -> None:
        """Compare the image loaded from its checkpoint with the image replayed from the start of the log."""
        self._report_progress("folds", METADATA)
        from_checkpoint, from_start = ClusterImage(), ClusterImage()
        try:
            with self._stores.metadata.snapshot() as snapshot:
                checkpoint = log.load_checkpoint(snapshot, METADATA_LOG_ID)
                load_image_checkpoint(snapshot)  # raises if unreadable; `load_image` would just skip it
                load_image(snapshot, from_checkpoint, 0)
                load_image(snapshot, from_start, 0, use_checkpoint=False)
        except ClosedError:
            raise
        except StreamlogError as error:
            self._add_problem(METADATA, METADATA_LOG_ID, "the metadata log cannot be replayed", actual=error)
            return
        if checkpoint is None or checkpoint.log_start_offset > 0:
            return  # the log's start was deleted, so a full replay is not possible
        for field in (
            "controller_id",
            "controller_epoch",
            "next_log_id",
            "brokers",
            "broker_configs",
            "topics",
        ):
            expected, actual = getattr(from_start, field), getattr(from_checkpoint, field)
            if expected != actual:
                self._add_problem(
                    METADATA,
                    METADATA_LOG_ID,
                    f"{field} in the metadata checkpoint does not match the log",
                    expected,
                    actual,
                )

    def _check_groups(self, name: str, environment: Environment) -> None:
        topic = self._image.topics.get(CONSUMER_OFFSETS_TOPIC)
        if topic is None:
            return
        self._report_progress("folds", name)
        for number, partition in enumerate(topic.partitions):
            from_start, from_checkpoint = GroupsFold(partition.log_id), GroupsFold(partition.log_id)
            try:
                if not self._fold_groups(environment, from_start, from_checkpoint):
                    continue
            except ClosedError:
                raise
            except StreamlogError as error:
                self._add_problem(
                    name, partition.log_id, "the group records cannot be replayed", actual=error
                )
                continue
            self._compare_groups(name, from_start, from_checkpoint)
            for group_id, machine in from_start.machines.items():
                home = coordinator_partition(group_id, len(topic.partitions))
                if home != number:
                    self._add_problem(
                        name,
                        partition.log_id,
                        f"group {group_id!r} is stored in the wrong partition",
                        home,
                        number,
                    )
                if not machine.is_vacant:
                    self._groups.add(group_id)
            self._report.groups = len(self._groups)

    def _check_transactional_ids(self, name: str, environment: Environment) -> None:
        topic = self._image.topics.get(TRANSACTION_STATE_TOPIC)
        for partition in () if topic is None else topic.partitions:
            for what, expected, actual in check_transactional_ids(environment, partition.log_id):
                self._add_problem(name, partition.log_id, what, expected, actual)

    def _fold_groups(
        self, environment: Environment, from_start: GroupsFold, from_checkpoint: GroupsFold
    ) -> bool:
        """Replay a `__consumer_offsets` partition twice: from its start and from its checkpoint.

        Both replays end at the same offset. Return False if the partition is empty.
        """
        with environment.snapshot() as snapshot:
            checkpoint = log.load_checkpoint(snapshot, from_start.log_id)
            if checkpoint is None or checkpoint.log_end_offset == 0:
                return False
            end_offset = checkpoint.log_end_offset
            is_there = log.get_extra(snapshot, from_start.log_id, CheckpointKind.FOLD) is not None
            if not from_checkpoint.start(load_fold(snapshot, from_start.log_id)) and is_there:
                raise CorruptStoreError("the group checkpoint cannot be decoded")
        for fold in (from_start, from_checkpoint):
            fold.offset = max(fold.offset, checkpoint.log_start_offset)
            for _ in fold.follow(environment, end_offset):
                pass
        return True

    def _compare_groups(self, name: str, from_start: GroupsFold, from_checkpoint: GroupsFold) -> None:
        for group_id in sorted(from_start.machines.keys() | from_checkpoint.machines.keys()):
            expected = _facts(from_start.machines.get(group_id))
            actual = _facts(from_checkpoint.machines.get(group_id))
            if expected != actual:
                self._add_problem(
                    name,
                    from_start.log_id,
                    f"group {group_id!r} in the checkpoint does not match the log",
                    expected,
                    actual,
                )


def _names_in(image: ClusterImage) -> dict[int, TopicPartition]:
    """Map each log id to its partition."""
    return {
        partition.log_id: TopicPartition(topic.name, number)
        for topic in image.topics.values()
        for number, partition in enumerate(topic.partitions)
    }


def _facts(machine: GroupMachine | None) -> tuple[object, object]:
    """Return the parts of a group's state that replaying its log determines."""
    if machine is None or machine.is_vacant:
        return None, {}
    return machine.view(), machine.all_committed()
