"""Tell the cleaner what to keep in each table, and remember since when its readers have been stalled.

Invariants:
 1. A table is not compacted while its readers are unknown, as when a coordinator has no leader.
 2. A run compacts only the records that a table had before its readers were surveyed. A reader that starts during
    the run therefore misses nothing that is written after its start.
 3. Stalls are measured from the first run that finds a reader behind, so a hold never ends early.
 4. Retention deletes a table's row only after its tombstone is committed, and no tombstone that is held.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress

import msgspec

from streamlog.broker.partitions.maintenance import PutCheckpoints
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS
from streamlog.cluster.holds.expiry import ExpiredRows, RowExpiry, remove_values
from streamlog.cluster.holds.held_sizes import HeldSizes
from streamlog.cluster.holds.stalled_holds import StalledHolds
from streamlog.cluster.holds.survey import (
    STALLS_KIND,
    Catalogue,
    OwnerSurvey,
    is_outage,
    load_stalls,
    read_catalogue,
)
from streamlog.cluster.partition_cleaning import ReadersUnknownError, has_expiring_rows
from streamlog.core.table_holds import with_change
from streamlog.errors import DiskFullError, StoreFullError, StreamlogError
from streamlog.storage.keys import ENVIRONMENT_LOG_ID
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.holds.moved_keys import MovedKeys
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.table_holds import Hold, TableReader
lazy from streamlog.pitfalls.missed_changes import warn_of_missed_changes
lazy from streamlog.values.equal_keys import Identities, as_stored, key_identities


class Limits:
    """The records that compaction must keep in one replica of a table.

    Attributes:
        end_offset: The offset up to which these limits are known.
        versions_offset: The first record that a reader of all versions has not read, or None if there is none.
        expires_tombstones: Whether tombstones must expire even after `versions_offset`.
        overdue_ms: The timestamp before which `max.compaction.lag.ms` overrides all holds.
        identities: Returns the same bytes for the spellings of a key.
        expired: The part of the log that retention may delete by age, if the table's rows expire.
    """

    def __init__(
        self,
        replica: Partition,
        end_offset: int,
        holds: list[Hold],
        moved: MovedKeys,
        identities: Identities,
        expired: ExpiredRows | None,
    ) -> None:
        self._number = number = replica.number
        self._moved = moved
        self._tombstones_offset = min(
            (hold.reader.offset(number) for hold in holds if hold.keeps_tombstones), default=end_offset
        )
        self.end_offset = end_offset
        self.versions_offset = min(
            (hold.reader.offset(number) for hold in holds if hold.keeps_versions), default=None
        )
        self.expires_tombstones = not all(hold.keeps_tombstones for hold in holds)
        self.overdue_ms = replica.home.clock.wall_ms() - replica.config.max_compaction_lag_ms
        self.identities = identities
        self.expired = expired and expired._replace(
            end_offset=min(expired.end_offset, self._tombstones_offset)
        )

    def keeps_tombstone(self, key: bytes | None, offset: int, timestamp: int) -> bool:
        """Return whether a tombstone must stay although its delete horizon has passed."""
        is_held = offset >= self._tombstones_offset and timestamp >= self.overdue_ms
        return is_held or self._moved.may_hide_row(self._number, key, timestamp)


type LimitsOf = Callable[["Partition"], Limits | None]


class TableHolds:
    """The owner's knowledge of its tables' readers, between runs of the cleaner."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self.cluster = cluster
        self.catalogue = Catalogue({})
        self._stored = load_stalls(cluster.metadata.environment)
        self.stalls = dict(self._stored)
        self.stalled = StalledHolds(cluster)
        self.sizes = HeldSizes()
        self.expiry = RowExpiry(cluster)

    def survey(self) -> OwnerSurvey:
        survey = OwnerSurvey(self.cluster, self.catalogue)
        self.catalogue = survey.catalogue
        return survey

    def is_table(self, topic: TopicImage) -> bool:
        """Return whether a topic is described as a table, or was when the descriptions could last be read."""
        try:
            self.catalogue = read_catalogue(self.cluster, self.catalogue)
        except StreamlogError:
            if self.catalogue.version is None:
                raise
        return topic.topic_id in self.catalogue.table_ids

    def current(self, topics: Iterable[str]) -> dict[str, list[Hold]]:
        """Return the holds on those topics that are tables, and note which of their readers are behind."""
        return self.survey().all_holds(topics, self.stalls)

    def note(self, topic_id: str, reader: TableReader, **flags: bool) -> None:
        """Set flags of a reader's `Stall`."""
        self.stalls[topic_id] = with_change(self.stalls.get(topic_id, {}), reader, **flags)

    def exempt_stored_groups(self) -> None:
        """Let the groups and queues of an earlier storage format hold versions only from their next commit.

        Nothing has ever reported an abandoned one, which would otherwise suddenly stop the compaction of its tables.
        """
        for topic, holds in self.current(list(self.cluster.topics)).items():
            for hold in holds:
                if hold.reader.is_group:
                    self.note(self.cluster.topic(topic).topic_id, hold.reader, keeps_versions=False)
        self.save()

    def save(self) -> None:
        """Store the stalls if they have changed."""
        existing = {topic.topic_id for topic in list(self.cluster.topics.values())}
        for topic_id in self.stalls.copy().keys() - existing:
            self.stalls.pop(topic_id, None)
        stalls = {topic_id: stalled for topic_id, stalled in self.stalls.copy().items() if stalled}
        if stalls == self._stored:
            return
        request = PutCheckpoints(
            ENVIRONMENT_LOG_ID, ((STALLS_KIND, msgspec.msgpack.encode(stalls)),), lambda: True
        )
        with suppress(DiskFullError, StoreFullError):  # the next run tries again
            self.cluster.metadata.call(request, INTERNAL_WAIT_MS)
            self._stored = stalls


class RunLimits:
    """The limits of one run of the cleaner, which visits the partitions of a topic one after another."""

    def __init__(self, holds: TableHolds, *, is_short: bool, is_vacuum: bool, is_thorough: bool) -> None:
        """With `is_thorough`, all expired rows are deleted, as they must be before retention."""
        self._holds = holds
        self._cluster = holds.cluster
        self._is_short = is_short
        self._is_vacuum = is_vacuum
        self._is_thorough = is_thorough
        self._survey: OwnerSurvey | None = None
        self._ends: dict[Partition, int] = {}
        """The last stable offset of each replica of a table, from before the survey."""
        self._topic_id = ""
        self._limits: dict[Partition, Limits] = {}
        """The limits in the table with that ID."""
        self._expired: dict[str, list[ExpiredRows] | None] = {}
        """The result of `_expire` for each table, which all of its replicas share."""

    def of(self, replica: Partition) -> Limits | None:
        """Return a replica's limits, or None if its topic is not a table. Raises ReadersUnknownError."""
        topic = self._cluster.topic(replica.topic)
        try:
            if not self._holds.is_table(topic):
                return None
            if replica not in self._limits:
                self._add_limits(replica.home, topic)
        except StreamlogError as error:
            if self._is_vacuum or not is_outage(error):
                raise
            raise ReadersUnknownError(str(error)) from error
        if replica not in self._limits:
            raise ReadersUnknownError("it has changed since the cleaner started")
        return self._limits[replica]

    def _add_limits(self, broker: Broker, table: TopicImage) -> None:
        survey = self._survey or self._start_survey()
        if table.topic_id != self._topic_id:
            self._topic_id = table.topic_id
            self._limits = {}
        identities = key_identities(survey.catalogue.declared_keys.get(table.topic_id)) or as_stored
        if table.topic_id not in self._expired:
            self._expired[table.topic_id] = self._expire(table, identities)
        expired = self._expired[table.topic_id]
        # Without compaction, expired values could not be removed from around a held tombstone.
        has_holds = not self._is_vacuum and self._cluster.topic_config(table.name).compacts
        holds = survey.holds(table, self._holds.stalls) if has_holds else []
        replicas = [replica for replica in _replicas(broker, table) if replica in self._ends]
        if oversized := self._holds.sizes.oversized(table, replicas, holds, self._is_short):
            for reader in oversized:
                self._holds.note(table.topic_id, reader, keeps_versions=False, has_missed=True)
                warn_of_missed_changes(reader.kind, reader.name, table.name)
            self._holds.save()
            holds = survey.holds(table, self._holds.stalls)
        self._holds.stalled.check(table, replicas, holds, self._is_short)
        moved = MovedKeys(self._cluster, table, replicas, identities, self._is_short)
        for replica in replicas:
            rows = expired[replica.number] if expired else None
            self._limits[replica] = Limits(replica, self._ends[replica], holds, moved, identities, rows)
            if rows is not None and self._is_thorough:
                self._remove_held_values(table, replica, holds, rows)

    def _expire(self, table: TopicImage, identities: Identities) -> list[ExpiredRows] | None:
        """Write the tombstones of a table's expired rows. Return None unless it has a retention."""
        config = self._cluster.topic_config(table.name)
        if not has_expiring_rows(table, config):
            return None
        expiry = self._holds.expiry
        if not self._is_thorough and (self._is_short or expiry.is_resting(table)):
            return None
        return expiry.delete_rows(table, config.retention_ms, identities)

    def _remove_held_values(
        self, table: TopicImage, replica: Partition, holds: list[Hold], rows: ExpiredRows
    ) -> None:
        """Remove the expired values that retention cannot delete, because it must keep unread tombstones."""
        readers = [hold.reader for hold in holds if hold.keeps_tombstones]
        if any(reader.offset(replica.number) < rows.values_end_offset for reader in readers):
            removed_end = remove_values(replica, rows)
            for reader in readers:
                if reader.is_group and reader.offset(replica.number) < removed_end:
                    self._holds.note(table.topic_id, reader, has_missed=True)
                    warn_of_missed_changes(reader.kind, reader.name, table.name)

    def _start_survey(self) -> OwnerSurvey:
        table_ids = self._holds.catalogue.table_ids
        tables = [topic for topic in list(self._cluster.topics.values()) if topic.topic_id in table_ids]
        self._ends = {
            replica: replica.state.last_stable_offset
            for broker in self._cluster.brokers
            if not broker.paused
            for table in tables
            for replica in _replicas(broker, table)
        }
        self._survey = self._holds.survey()
        return self._survey


def _replicas(broker: Broker, table: TopicImage) -> list[Partition]:
    replicas = []
    for number, image in enumerate(table.partitions):
        if broker.id in image.replicas:
            with suppress(StreamlogError):  # the cleaner reports it when it reaches that partition
                replicas.append(broker.partition(table.name, number))
    return replicas
