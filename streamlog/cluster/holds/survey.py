"""Find the tables of a directory, their readers, and the holds of those readers. Nothing is changed."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

import msgspec

from streamlog.broker.partitions.log_fold import LogFold
from streamlog.broker.requests.api import ShareRequest
from streamlog.cluster.dynamic_config import overrides_of, resource
from streamlog.cluster.readonly.reader import ClusterReader
from streamlog.config.cluster_config import TopicConfig
from streamlog.core import table_holds
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC, FLOW_TOPIC, SHARE_STATE_TOPIC
from streamlog.core.table_holds import Hold, Offsets, Program, Stall, TableReader
from streamlog.errors import ClosedError, StreamlogError
from streamlog.storage import log
from streamlog.storage.cleaned_transactions import CleanedTransactions
from streamlog.storage.keys import ENVIRONMENT_LOG_ID
from streamlog.values.descriptions import TABLE, Description, merged
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.readonly.groups import StoredGroups
lazy from streamlog.core.cluster.cluster_image import ClusterImage, TopicImage
lazy from streamlog.core.share.share_events import DescribeShareGroup, ShareGroupView
lazy from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.storage.aborted import aborted_between
lazy from streamlog.storage.env import Environment
lazy from streamlog.storage.env_transactions import Snapshot

STALLS_KIND: Final = (1 << 32) + 1
"""The checkpoint kind of the stalls, in log 0 of the metadata store. It follows that of the cleaner's schedule."""

Stalls = dict[str, dict[str, Stall]]
"""The readers that are behind, by topic ID and `TableReader.key`."""


class Catalogue:
    """The stored descriptions of topics and programs. `client.services.flow_registry` writes them."""

    def __init__(self, records: Mapping[bytes, bytes], version: object = None) -> None:
        self.version = version
        self.programs: dict[str, Program] = {}
        descriptions: dict[str, list[Description]] = {}
        for key, value in records.items():
            kind, _, rest = key.decode(errors="replace").partition(":")
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                if kind == "group":
                    self.programs[rest] = msgspec.json.decode(value, type=Program)
                elif kind == "topic" and rest.count(":") == 2:  # NAME:ID:DIGEST
                    description = msgspec.json.decode(value, type=Description)
                    descriptions.setdefault(rest.split(":")[1], []).append(description)
        topics = {topic_id: merged(found) for topic_id, found in descriptions.items()}
        self.table_ids = {topic_id for topic_id, topic in topics.items() if topic.kind == TABLE}
        self.declared_keys = {
            topic_id: topics[topic_id].key for topic_id in self.table_ids if topics[topic_id].is_declared
        }
        """The key's encoding in each declared table, if its writers agree on one."""


def is_outage(error: StreamlogError) -> bool:
    """Return whether an error only means that a broker has stopped or a leader is changing."""
    return error.retriable or isinstance(error, ClosedError)


def leader_replica(cluster: BrokerCluster | ClusterReader, topic: str, number: int) -> Partition:
    """Return the leader's replica of a partition, even in a cluster that is closed to clients and cleaning up."""
    if isinstance(cluster, ClusterReader):
        return cluster.partition(topic, number)
    return cluster.leader(topic, number).partition(topic, number)


def read_catalogue(cluster: BrokerCluster | ClusterReader, known: Catalogue) -> Catalogue:
    """Return the current catalogue, which is `known` if nothing has been written since."""
    if FLOW_TOPIC not in cluster.topics:
        return known if known.version is None else Catalogue({})
    partition = leader_replica(cluster, FLOW_TOPIC, 0)
    view, snapshot = cluster.leader_of(partition).reader.open(partition)
    with snapshot:
        # The high watermark of a new leader can be lower than what its predecessor has acknowledged.
        version = (partition.log_id, view.leader_epoch, view.log_end_offset)
        if version == known.version:
            return known
        fold = LogFold(partition.log_id)
        fold.offset = view.log_start_offset
        _fold_until(fold, snapshot, view.log_end_offset)
    return Catalogue(fold.latest, version)


def _fold_until(fold: LogFold, snapshot: Snapshot, end_offset: int) -> None:
    while fold.advance(snapshot, end_offset):
        pass


def _has_committed_records(snapshot: Snapshot, log_id: int, start_offset: int, end_offset: int) -> bool:
    transactions = CleanedTransactions(aborted_between(snapshot, log_id, start_offset), start_offset)
    headers = (stored.header for stored in log.iterate_headers(snapshot, log_id, start_offset))
    return any(
        header.record_count and not header.is_control and not transactions.on_batch(header)
        for header in takewhile(lambda header: header.base_offset < end_offset, headers)
    )


def load_stalls(metadata: Environment) -> Stalls:
    """Return the stored stalls. If they are unreadable, every hold lasts its full time again."""
    with metadata.snapshot() as snapshot:
        value = log.get_extra(snapshot, ENVIRONMENT_LOG_ID, STALLS_KIND)
    try:
        return {} if value is None else msgspec.msgpack.decode(value, type=Stalls)
    except msgspec.DecodeError, UnicodeDecodeError:
        return {}


class Survey:
    """The readers of a directory's tables, as of the first use. Subclasses know where the groups are."""

    def __init__(
        self, cluster: BrokerCluster | ClusterReader, image: ClusterImage, catalogue: Catalogue
    ) -> None:
        self._cluster = cluster
        self._image = image
        self.catalogue = catalogue
        self._readers: dict[str, list[TableReader]] | None = None

    def _commits(self) -> Iterable[tuple[str, Mapping[TopicPartition, OffsetAndMetadata]]]:
        raise NotImplementedError

    def _queues(self) -> Iterable[tuple[str, ShareGroupView]]:
        raise NotImplementedError

    def _groups(self) -> dict[str, Offsets]:
        if CONSUMER_OFFSETS_TOPIC not in self._cluster.topics:
            return {}
        return {
            group_id: _by_topic({tp: commit.offset for tp, commit in commits.items()})
            for group_id, commits in self._commits()
        }

    def _find_readers(self) -> dict[str, list[TableReader]]:
        readers = table_holds.readers_by_topic(self._groups(), self.catalogue.programs)
        topic_ids = {topic.topic_id for topic in list(self._cluster.topics.values())}
        for name, queue in self._queues() if SHARE_STATE_TOPIC in self._cluster.topics else ():
            starts = {
                tp: view.start_offset for tp, view in queue.partitions.items() if view.topic_id in topic_ids
            }
            for topic, offsets in _by_topic(starts).items():
                readers.setdefault(topic, []).append(TableReader("queue", name, name, offsets, True))
        return readers

    def all_holds(self, topics: Iterable[str], stalls: Stalls) -> dict[str, list[Hold]]:
        """Call `holds` for each of these topics that is a compacted table."""
        return {
            topic.name: self.holds(topic, stalls)
            for topic in filter(None, map(self._cluster.topics.get, topics))
            if topic.topic_id in self.catalogue.table_ids and self._cluster.topic_config(topic.name).compacts
        }

    def holds(self, table: TopicImage, stalls: Stalls) -> list[Hold]:
        """Return the holds on a table, and update its entry in `stalls`."""
        now_ms = self._cluster.runtime.clock.wall_ms()
        if self._readers is None:
            self._readers = self._find_readers()
        readers = self._readers.get(table.name, [])
        behind = {reader.key for reader in readers if self._is_behind(reader, table)}
        current = stalls[table.topic_id] = table_holds.next_stalls(
            stalls.get(table.topic_id, {}), readers, behind, now_ms
        )
        return table_holds.active_holds(
            readers, current, now_ms, has_delete_retention=self._has_delete_retention(table)
        )

    def _has_delete_retention(self, table: TopicImage) -> bool:
        """Return whether the user has set that option, even if to its default."""
        cluster = self._cluster
        if "delete.retention.ms" in table.config:
            return True
        if cluster.topic_config(table.name).delete_retention_ms != TopicConfig().delete_retention_ms:
            return True
        return any(
            "log.cleaner.delete.retention.ms"
            in overrides_of(self._image.broker_configs, resource(broker_id), cluster.unstored_options)
            for broker_id in {broker_id for image in table.partitions for broker_id in image.replicas}
        )

    def _is_behind(self, reader: TableReader, table: TopicImage) -> bool:
        numbers = range(len(table.partitions))
        return any(self._has_records(table.name, number, reader.offset(number)) for number in numbers)

    def _has_records(self, topic: str, number: int, offset: int) -> bool:
        """Return whether a committed record can be read from an offset on. Readers need not commit past others."""
        try:
            partition = leader_replica(self._cluster, topic, number)
            view, snapshot = self._cluster.leader_of(partition).reader.open(partition)
        except StreamlogError as error:
            if not is_outage(error):
                raise
            return False
        offset = max(offset, view.log_start_offset)
        with snapshot:
            return _has_committed_records(snapshot, partition.log_id, offset, view.last_stable_offset)


class OwnerSurvey(Survey):
    """A survey that asks the coordinators. It raises a retriable error while one of them is unavailable."""

    _cluster: BrokerCluster

    def __init__(self, cluster: BrokerCluster, known: Catalogue) -> None:
        super().__init__(cluster, cluster.metadata.image, read_catalogue(cluster, known))

    def _commits(self) -> Iterator[tuple[str, Mapping[TopicPartition, OffsetAndMetadata]]]:
        for partition in self._leaders(CONSUMER_OFFSETS_TOPIC):
            coordinator = partition.home.coordinators.groups
            for group_id in coordinator.load(partition).machines.copy():
                yield group_id, coordinator.committed(group_id, None)

    def _leaders(self, topic: str) -> list[Partition]:
        numbers = range(len(self._cluster.topic(topic).partitions))
        return [leader_replica(self._cluster, topic, number) for number in numbers]

    def _queues(self) -> Iterator[tuple[str, ShareGroupView]]:

        def describe(machine: Any) -> Any:
            [(_, view)] = machine.handle(DescribeShareGroup(), 0, 0).replies
            return view

        for partition in self._leaders(SHARE_STATE_TOPIC):
            shard = partition.home.coordinators.of(ShareRequest).load(partition)
            for name, hosted in shard.machines.copy().items():
                yield name, hosted.replicated(describe)


class StoredSurvey(Survey):
    """A survey that reads the logs, for a read-only cluster."""

    _cluster: ClusterReader

    def __init__(self, cluster: ClusterReader) -> None:
        super().__init__(cluster, cluster.image(), read_catalogue(cluster, Catalogue({})))

    def _commits(self) -> Iterator[tuple[str, Mapping[TopicPartition, OffsetAndMetadata]]]:
        topics = self._cluster.topics
        for group in StoredGroups(self._cluster).groups():
            yield group.group_id, group.machine.current_offsets(None, topics)

    def _queues(self) -> Iterable[tuple[str, ShareGroupView]]:
        return self._cluster.share_states.views().items()


def _by_topic(offsets: Mapping[TopicPartition, int]) -> dict[str, dict[int, int]]:
    topics: dict[str, dict[int, int]] = {}
    for (topic, number), offset in offsets.items():
        topics.setdefault(topic, {})[number] = offset
    return topics
