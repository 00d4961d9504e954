"""Sync committed data to disk when commits do not do so themselves (`sync="off"` and `"normal"`).

    commit --> unsynced --cluster `flush_ms` or topic `flush.ms`: in the broker's thread--> synced
                        --topic `flush.messages`: in the turn, before it replies----------> synced

A sync covers the whole environment, so the earliest deadline of any partition applies to all of them.

Invariants:
 1. While any data is unsynced, there is a deadline. It is no later than the time of the first unsynced
    commit plus the shortest flush interval of any partition written since then.
 2. A failed sync is never retried. The store then refuses all writes, and `close` raises.

Source: Kafka `UnifiedLog.append` (flush.messages counts records since the log's last flush),
`LogManager.flushDirtyLogs`.
"""

from collections.abc import Callable

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests import api
from streamlog.broker.requests.commits import Commit
from streamlog.broker.turns.turn import Turn
from streamlog.config import TopicConfig
from streamlog.config.option_rules import INT64_MAX
from streamlog.errors import StorageError, StreamlogError
from streamlog.runtime import WARNING, Logger
lazy from streamlog.broker.broker import Broker
lazy from streamlog.metrics import Timer


class Flushing:
    """The sync state of one broker. It changes in turns, and in the broker's thread during a sync."""

    def __init__(self, broker: Broker, flush_ms: int) -> None:
        environment = broker.environment
        clock = broker.runtime.clock
        self._broker = broker
        mode = environment.sync_mode
        self.is_needed = mode == "off" or (mode == "normal" and environment.journaled is not None)
        self.is_due = self.is_needed
        """Whether the next commit must call `committed`."""
        self.deadline_ms: int | None = None
        self.error: StorageError | None = None
        self.times: Timer | None = None
        self.has_topic_rules = False
        """Whether any topic has had flush options. If not, the per-partition checks are skipped."""
        self.synced_ends: dict[int, int] = {}
        """The end offset of each log at the last sync, by log id. Records below it survive a power loss."""
        self.ends: Callable[[], dict[int, int]] | None = None
        self._environment = environment
        self._clock = clock
        self._flush_ms = flush_ms

    def learn(self, config: TopicConfig) -> None:
        """Take a topic's flush options into account from now on."""
        if self.is_needed and (config.flush_ms != INT64_MAX or config.flush_messages != INT64_MAX):
            self.has_topic_rules = True
            self.is_due = True

    def committed(self, turn: Turn) -> None:
        """Schedule a sync for a committed turn, unless one is already due early enough. Idempotent."""
        flush_ms = self._flush_ms
        if self.has_topic_rules:
            self._flush_full(turn)
            written = [partition for partition, draft in turn.partition_drafts.items() if draft.is_written]
            flush_ms = min([flush_ms, *(partition.config.flush_ms for partition in written)])
        if self.deadline_ms is None or self.deadline_ms > turn.now_ms + flush_ms:
            self.deadline_ms = turn.now_ms + flush_ms
            self._broker.due_by(self.deadline_ms)
        # Unless topics have flush options, the scheduled sync covers later commits too. If a sync is just
        # starting in the broker's thread, it covers this turn's commit. If it has already cleared the
        # deadline, the next commit must set a new one.
        self.is_due = self.has_topic_rules or self.deadline_ms is None

    def _flush_full(self, turn: Turn) -> None:
        """Sync now if a partition has reached its topic's `flush.messages`. Idempotent.

        If the sync fails, the producers of that partition get the error: their records are in the log but may
        not survive a power loss. Kafka also keeps the appended records when a flush fails.
        """
        full: dict[Partition, int] = {}
        for partition, draft in turn.partition_drafts.items():
            end_offset = draft.state.log_end_offset
            partition.synced_offset = min(partition.synced_offset, end_offset)  # in case of a truncation
            if end_offset - partition.synced_offset >= partition.config.flush_messages:
                full[partition] = end_offset
        if not full:
            return
        if self.flush():
            for partition, end_offset in full.items():
                partition.synced_offset = end_offset
        elif self.error is not None:
            _fail_unsynced(turn, {(partition.topic, partition.number) for partition in full}, self.error)

    def flush(self) -> bool:
        """Sync the committed data to disk, and return whether that succeeded."""
        self.deadline_ms = None
        self.is_due = self.is_needed
        ends = None if self.ends is None else self.ends()
        begun_us = self._clock.monotonic_us()
        try:
            self._environment.sync()
            if ends is not None:
                self.synced_ends.update(ends)
            if self.times is not None:
                self.times.update((self._clock.monotonic_us() - begun_us) / 1_000)
        except StorageError as error:
            if self.error is None:
                Logger().log(WARNING, "%s", error)
            self.error = error
        except StreamlogError:
            pass  # the environment was closed in the meantime, which synced it
        return self.error is None


def _fail_unsynced(turn: Turn, keys: set[tuple[str, int]], error: StorageError) -> None:
    for index, (pending, results, failure) in enumerate(turn.replies):
        if type(pending.request) is api.Produce and failure is None:
            updated = [
                api.Produced(-1, -1, -1, error) if entry[:2] in keys and result.error is None else result
                for entry, result in zip(pending.request.entries, results, strict=True)
            ]
            turn.replies[index] = (pending, updated, None)
        elif (
            type(pending.request) is Commit
            and failure is None
            and any(entry[:2] in keys for entry in pending.request.entries)
            and results[0].error is None
        ):
            turn.replies[index] = (pending, [api.Produced(-1, -1, -1, error)], None)
