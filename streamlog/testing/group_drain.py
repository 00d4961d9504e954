"""The worker that drains a consumer group.

It reads ahead to rank the waiting records, and then polls them one at a time, with all other partitions paused.
Decoding, retries and commits are therefore those of `ConsumerGroup.run`.
"""

from collections import deque
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.client.groups.consumer_group import prepare_outputs
from streamlog.client.groups.error_policy import uses_attempt
from streamlog.client.groups.worker import GroupWorker, NextAttempt, describe_record
from streamlog.client.services.internals import backend_of
from streamlog.record import Record, TopicPartition
from streamlog.testing.drain_run import POLL_MS, DrainRun
from streamlog.testing.observing import observing
from streamlog.testing.replication import wait_for_followers
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.testing.write_order import Rank

JOIN_POLL_MS: Final = 2


class _Postponed(NamedTuple):
    due_ms: int = 0
    """The wall-clock time at which the record is due."""
    uncounted_retries: int = 0


_postponed: Final[WeakKeyDictionary[Backend, dict[tuple[str, str, int, int], _Postponed]]] = (
    WeakKeyDictionary()
)
"""The records that have raised `Retry(counts=False)`, by group, topic ID and position."""


class GroupDrain(GroupWorker):
    """The only worker of a drain. It is a member of the group until `stack` is closed."""

    _run: DrainRun

    def __init__(self, run: DrainRun, group: ConsumerGroup, stack: ExitStack) -> None:
        super().__init__(run)
        self._backend = backend_of(run.cluster)
        self._postponed = _postponed.setdefault(self._backend, {})
        self._ranks: dict[TopicPartition, deque[Rank]] = {}
        run.letters = prepare_outputs(group, None, run.policy.dead_letters)
        if run.letters is not None:
            stack.callback(run.letters.close)
        self.consumer = stack.enter_context(
            group.consumer(enable_auto_commit=False, stop_at_end=False, on_assigned=self._pause)
        )

    def _pause(self, partitions: list[TopicPartition]) -> None:
        self.consumer.pause(*partitions)
        self._ranks.clear()

    async def _fetch(self, records_max: int | None) -> list[Record]:
        records = await self._call(self._poll_next)
        if records and (excess := self._run.count_job("group", describe_record(records[0]))):
            raise excess
        return records

    async def _seek(self, partition: TopicPartition, offset: int) -> None:
        await self._call(partial(self.consumer.seek, partition, offset))

    async def _store(self, offsets: dict[TopicPartition, int] | None) -> None:
        await self._call(partial(self.consumer.commit, offsets))

    async def _is_at_end(self) -> bool:
        return await self._call(self._is_finished)

    async def _after_error(
        self, record: Record, error: Exception, attempts: int, uncounted_retries: int
    ) -> NextAttempt | None:
        if uses_attempt(error):
            return await super()._after_error(record, error, attempts, uncounted_retries)
        key = self._key_of(record.topic, record.partition, record.offset)
        uncounted_retries = self._postponed.get(key, _Postponed()).uncounted_retries  # also of earlier drains
        delay_ms = self._run.retry_delay_ms(error, attempts, uncounted_retries) or 0
        self._postponed[key] = _Postponed(self._run.clock.wall_ms() + delay_ms, uncounted_retries + 1)
        self._ranks.pop(TopicPartition(record.topic, record.partition), None)
        self.end_poll(record, NextAttempt(record.offset, 0, attempts - 1, uncounted_retries + 1))

    def _key_of(self, topic: str, partition: int, offset: int) -> tuple[str, str, int, int]:
        return self.group_id, self._backend.topic(topic).topic_id, partition, offset

    def _is_finished(self) -> bool:
        if self._next_partition() is None:
            self._start_round()
        if self._next_partition() is not None:
            return False
        if self.consumer.config.isolation_level == "read_committed":
            self._run.warn_if_blocked("group")
        return True

    def _next_partition(self) -> TopicPartition | None:
        """Return the partition with the first record of this round that has not been handled."""
        for tp, ranks in self._ranks.items():
            while ranks and (
                tp not in self.consumer.assignment or ranks[0].place[2] < self.consumer.position(tp)
            ):
                ranks.popleft()
        return min(filter(self._ranks.get, self._ranks), key=lambda tp: self._ranks[tp][0], default=None)

    def _poll_next(self) -> list[Record]:
        timeout_ms = self.consumer.config.default_api_timeout_ms
        for _ in range(1 + timeout_ms // POLL_MS):
            if (tp := self._next_partition()) is None:
                return []
            self.consumer.pause(*(other for other in self.consumer.assignment if other != tp))
            self.consumer.resume(tp)
            if records := self.consumer.poll(POLL_MS / 1000, 1):
                return records
        raise AssertionError(f"group {self.group_id!r} has waiting records, but got none in {timeout_ms} ms")

    def _join(self) -> None:
        timeout_ms = self.consumer.config.default_api_timeout_ms
        self.consumer.pause(*self.consumer.assignment)
        for polls in range(1 + timeout_ms // JOIN_POLL_MS):
            self.consumer.poll(JOIN_POLL_MS / 1000 if polls else 0)
            membership = engine_of(self.consumer).membership
            if membership is not None and membership.is_settled:
                return
        raise AssertionError(f"drain() could not join group {self.group_id!r} in {timeout_ms} ms")

    def _start_round(self) -> None:
        """Rank the waiting records, except in the partitions whose next record is not due."""
        run = self._run
        run.flush_producers()
        self._join()
        wait_for_followers(run.cluster, sorted({tp.topic for tp in self.consumer.assignment}))
        run.order.start_round()
        positions = {tp: self.consumer.position(tp) for tp in self.consumer.assignment}
        with observing():
            ends = self._read_ahead(positions) if positions else {}
        for tp, ranks in self._ranks.items():
            if not ranks:
                self.consumer.seek(tp, ends[tp])  # past transaction markers, so that the lag reaches 0
            elif (
                self._postponed.get(self._key_of(*ranks[0].place), _Postponed()).due_ms > run.clock.wall_ms()
            ):
                ranks.clear()
        if positions and not any(self._ranks.values()):
            self.consumer.commit()

    def _read_ahead(self, positions: dict[TopicPartition, int]) -> dict[TopicPartition, int]:
        """Rank the records from some positions on, and return the positions after them."""
        self._ranks = {tp: deque() for tp in positions}
        with self._reader(stop_at_end=True, isolation_level=self.consumer.config.isolation_level) as reader:
            reader.assign(list(positions))
            for tp, position in positions.items():
                reader.seek(tp, position)
            self._rank_all(reader)
            return {tp: reader.position(tp) for tp in positions}

    def _rank_all(self, reader: Consumer) -> None:
        deadline_ms = self._now_ms() + self.consumer.config.default_api_timeout_ms
        while not reader.at_end:
            for rank in self._run.order.ranks(reader.poll(POLL_MS / 1000)):
                self._ranks[TopicPartition(*rank.place[:2])].append(rank)
            if self._now_ms() > deadline_ms:
                raise AssertionError(f"drain() could not read the topics of group {self.group_id!r} in time")
