"""Read-only access to a cluster (`mode="r"`), regardless of which process owns the directory.

    owner process --commits--> directory <--snapshots-- this process

Reads extend to the high watermark that the owner has committed. The owner may be another process, which can
write, delete topics, compact or be killed at any time. It may also be this process, in which case the LMDB
environments are shared, or there may be no owner. Consumers use `assign`. Groups can be inspected but not
joined, because their coordinator runs in the owner.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, NoReturn

from streamlog import pitfalls
from streamlog.backends.local.reader_admin import ReaderAdmin, ReaderClients
from streamlog.client import signatures
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.registry import MEMORY, OpenReader, closes_in_thread, identity, registry
from streamlog.client.cluster_core import check_open
from streamlog.client.services.cluster_clients import ClusterClients
from streamlog.client.signatures import typed_as
from streamlog.cluster.readonly.reader import ClusterReader
from streamlog.config import ClusterConfig
from streamlog.errors import ConfigError, NotAStreamlogDirectoryError, StaleDirectoryError
from streamlog.runtime import Runtime, call_all
from streamlog.storage.directory import absolute
from streamlog.storage.ownership import Owner
lazy from streamlog.backends.local.kinds import is_broker_cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.readonly.opened_reader import OpenedReader
lazy from streamlog.cluster.readonly.transactions import stored_transactions
lazy from streamlog.cluster.readonly.verification import DirectoryReport, ProgressCallback, verify_cluster
lazy from streamlog.core.transaction.transaction import TransactionState
lazy from streamlog.storage.verification import Dumped


def _refusing(operation: str) -> Callable[..., NoReturn]:
    """Build a method that raises ReadOnlyError for the operation described by `operation`."""

    def refuse(self: ReaderCluster, *_: object, **__: object) -> NoReturn:
        """Raise `ReadOnlyError`, because this operation requires write access."""
        check_open(self)
        self._reader.refuse_write(operation)

    return refuse


class ReaderCluster(Cluster):
    """A read-only cluster, returned by `streamlog.open(path, mode="r")`.

    It can be used while another process writes to the directory. Methods that write raise `ReadOnlyError`.
    If the directory is deleted, moved or replaced, reads raise `StaleDirectoryError`.
    """

    def __init__(self, reader: OpenedReader) -> None:
        """Wrap an open reader. Use `streamlog.open(path, mode="r")` instead of calling this directly."""
        ClusterClients.__init__(self, reader, ReaderAdmin(reader), ReaderClients(reader))
        self._reader = reader
        self._own_check = reader.check_path

    def __repr__(self) -> str:
        if self._closed:
            return f"<ReaderCluster {str(self.path)!r} closed>"
        try:
            return f"<ReaderCluster {str(self.path)!r} {self._admin.summary()}>"
        except StaleDirectoryError:
            return f"<ReaderCluster {str(self.path)!r} deleted or replaced>"

    @property
    def owner(self) -> Owner | None:
        """The process that currently has the cluster open for writing, or `None` if there is none."""
        check_open(self)
        return self._reader.owner()

    # -- reading ---------------------------------------------------------------------------------------------

    @typed_as(signatures.consumer)
    def consumer(self, config: Mapping[str, Any] | None = None, **options: Any) -> Consumer:
        """Create a consumer that reads the partitions given to `assign`.

        With a `group_id`, it starts from that group's committed offsets. It never commits.

        Args:
            config: Consumer options under Kafka's names.
            **options: Consumer options as keywords. See `ConsumerConfig`.

        Returns:
            The consumer.

        Raises:
            ReadOnlyError: The options enable auto-commit.
            ConfigError: An option is unknown or has an invalid value.
        """
        check_open(self)
        if options.get("enable_auto_commit") or (
            isinstance(config, Mapping) and config.get("enable.auto.commit") in (True, "true")
        ):
            self._reader.refuse_write("committing offsets")
        return super().consumer(config=config, **options)

    def verify(
        self, progress: ProgressCallback | None = None, *, check_files: bool = True
    ) -> DirectoryReport:
        """Check every batch, index and checkpoint for corruption.

        Args:
            progress: A function that is called periodically with the current progress.
            check_files: Also check LMDB's pages, if no process has the cluster open for writing.

        Returns:
            A report of the findings.
        """
        check_open(self)
        return verify_cluster(self._reader, progress, check_files=check_files)

    def dump(
        self, topic: str, partition: int, start_offset: int = 0, end_offset: int | None = None
    ) -> Iterator[Dumped]:
        """Iterate over the stored batches of a partition, including corrupt ones.

        Args:
            topic: The topic name. Internal topics are allowed.
            partition: The partition number.
            start_offset: Include only batches that end at or after this offset.
            end_offset: Include only batches that end before this offset. Defaults to no limit.

        Returns:
            An iterator over the batches.

        Raises:
            UnknownTopicOrPartitionError: The topic or partition does not exist.
        """
        check_open(self)
        return self._reader.dump(topic, partition, start_offset, end_offset)

    def transactions(self) -> dict[str, TransactionState]:
        """Return the state of every known transactional id.

        Returns:
            A mapping from transactional id to an object with the attributes `state`, `producer_id`,
            `producer_epoch`, `partitions`, `timeout_ms`, and the wall-clock times `started_ms` and
            `updated_ms`.

        Raises:
            CorruptRecordError: The transaction log is corrupt.
        """
        check_open(self)
        return stored_transactions(self._reader)

    # -- writing ---------------------------------------------------------------------------------------------

    producer = _refusing("producing")
    clean = _refusing("enforcing retention")
    listen = _refusing("accepting Kafka clients")
    alter_client_quotas = _refusing("changing client quotas")
    alter_config = _refusing("changing options")
    add_broker = _refusing("adding a broker")
    reassign = _refusing("reassigning replicas")
    elect_leaders = _refusing("electing leaders")

    # -- closing ---------------------------------------------------------------------------------------------

    def _close(self, *, exit_exception: BaseException | None = None, commit: bool = True) -> None:
        """Close consumers and state stores. The last reader also closes the environments. Idempotent."""
        if self._closed or closes_in_thread(self):
            return
        try:
            self._components.close()
        finally:
            self._close_clients(exit_exception, commit)

    def _close_clients(self, exit_exception: BaseException | None, commit: bool) -> None:
        self._closed = True
        self._consumers.stop()
        for consumer in list(self._consumers):
            consumer.close()
        try:
            call_all([store.close for store in list(self._stores)])
        finally:
            with registry.lock:
                self._reader.close()
                registry.release_reader(self._reader.shared)
            pitfalls.cluster_closed(self)


def open_reader(
    path: str | os.PathLike[str], config: ClusterConfig, remembered: dict[str, str], runtime: Runtime | None
) -> ReaderCluster:
    """Open a directory, or a ":memory:name" cluster of this process, for reading.

    May raise NotAStreamlogDirectoryError, UnsupportedFormatError, CorruptStoreError, NetworkFileSystemError
    or ConfigError.
    """
    text = os.fspath(path)
    with registry.lock:
        directory = _memory_path(text) if text.startswith(MEMORY) else text
        reader = acquire_reader(directory, config, runtime, registry.lock)
        try:
            reader.open()  # report now if they cannot be opened
            reader.detect_overwriting()  # note the current commits
        except BaseException:
            registry.release_reader(reader)
            raise
        return ReaderCluster(OpenedReader(reader, absolute(directory), remembered))


def acquire_reader(
    directory: str,
    config: ClusterConfig,
    runtime: Runtime | None,
    lock: AbstractContextManager[object],
) -> ClusterReader:
    """Return this process's reader of a directory, which opens the stores at first use.

    The caller holds `lock`, which is the registry's, and later calls `registry.release_reader`.
    """
    key = identity(directory) or object()
    opened = registry.readers.get(key)
    if opened is not None and not opened.backend.closed:
        assert isinstance(opened.backend, ClusterReader)
        opened.backend.detect_overwriting()
        if opened.backend.directory.is_in_place():
            opened.count += 1
            return opened.backend
        # The directory was moved or refilled. Its earlier reader only reports that, until it is closed.
        opened.backend.release()
        opened.backend.directory.is_overwritten = True
        registry.readers[object()] = registry.readers.pop(key)
    elif opened is not None:
        opened.backend.close()

    def find_owner() -> BrokerCluster | None:
        for owner in (
            *(cluster.backend for cluster in list(registry.clusters.values())),
            *registry.owners.values(),
        ):
            if (
                is_broker_cluster(owner)
                and identity(owner.directory.location) == key
                and owner.directory.is_in_place()
            ):
                return owner
        return None

    owner = find_owner()
    if runtime is None and owner is not None:
        runtime = owner.runtime
    reader = ClusterReader(directory, config, find_owner, lock, runtime)
    registry.readers[key] = OpenReader(reader)
    return reader


def _memory_path(text: str) -> str:
    name = text[len(MEMORY) :]
    if not name:
        raise ConfigError(
            'cannot open ":memory:" with mode="r", because an unnamed in-memory cluster is private; '
            'use ":memory:name" or a directory',
            option="path",
            value=text,
            allowed="a directory, or ':memory:name'",
        )
    opened = registry.clusters.get(identity(text))
    if opened is None or opened.backend.closed:
        raise NotAStreamlogDirectoryError(
            f"{text} is not open in this process, so there is nothing to read", path=text
        )
    return opened.backend.directory.location
