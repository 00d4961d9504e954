"""Read a group's committed offsets, compute its lag, and reset its offsets."""

from collections.abc import Iterable, Mapping

from streamlog.broker.partitions.reading import check_end_known, end_for, settled_view_of, view_of
from streamlog.client.consuming.offsets import OffsetLookup, checked_partitions
from streamlog.client.listings import describe_listed
from streamlog.core.group import group_events as events
from streamlog.core.group.lag import partition_lag, partitions_read
from streamlog.dates import datetime
from streamlog.errors import ConfigError
from streamlog.record import NO_LEADER_EPOCH, OffsetAndMetadata, TopicPartition
lazy from streamlog.client.backend import Backend
lazy from streamlog.config import ConsumerConfig

type Offsets = dict[TopicPartition, int]


class GroupOffsets:
    """Access to the offsets that the coordinator stores for one group."""

    def __init__(self, backend: Backend, group_id: str, config: ConsumerConfig) -> None:
        self._backend = backend
        self._group_id = group_id
        self._isolation_level = config.isolation_level
        self._lookup = OffsetLookup(backend, config)

    def committed(self) -> Offsets:
        """Return the next offset to read for each partition that has a committed offset."""
        committed = self._backend.coordinator.committed(self._group_id, None)
        return {tp: offset.offset for tp, offset in committed.items()}

    def lag(self, topics: Iterable[str]) -> Offsets:
        """Return each partition's lag, measured from its committed offset.

        Without a committed offset, the lag is measured from where `auto_offset_reset` would start. The result
        covers all partitions of `topics`, and of any other topic that has a committed offset.
        """
        committed = self.committed()
        by_topic: dict[str, list[TopicPartition]] = {}
        for tp in self._partitions(topics, committed):
            by_topic.setdefault(tp.topic, []).append(tp)

        def lags_of(name: str) -> Offsets:
            return {tp: self._lag(tp, committed.get(tp)) for tp in by_topic[name]}

        found = describe_listed(self._backend, by_topic, lags_of)
        return {tp: lag for lags in found for tp, lag in lags.items()}

    def _lag(self, tp: TopicPartition, start: int | None) -> int:
        partition = self._backend.partition(*tp)
        view = settled_view_of(partition)
        end = end_for(view, self._isolation_level)
        if start is None:
            start = self._lookup.reset_offset(partition)
        return partition_lag(end if start is None else start, view.log_start_offset, end).lag

    def _partitions(self, topics: Iterable[str], committed: Offsets) -> list[TopicPartition]:
        images = self._backend.topics
        return partitions_read(
            topics, committed, lambda name: len(images[name].partitions) if name in images else 0
        )

    # -- resetting offsets -----------------------------------------------------------------------------------

    def target(
        self,
        to: str | int | datetime | Mapping[TopicPartition, int],
        topics: Iterable[str],
        chosen: set[str] | None,
    ) -> Offsets:
        """Compute the offsets that `ConsumerGroup.reset_offsets` commits.

        `topics` are the group's topics. If `chosen` is given, reset only those topics, even if the group has
        never read them.
        """
        if isinstance(to, Mapping):
            wanted = {tp: to[key] for key, tp in zip(to, checked_partitions(to), strict=True)}
        else:
            committed = self.committed()
            partitions = self._partitions(topics, committed)
            if chosen is not None:
                partitions = [tp for tp in partitions if tp.topic in chosen]
                for name in sorted(chosen - {tp.topic for tp in partitions}):
                    count = len(self._backend.topic(name).partitions)
                    partitions += [TopicPartition(name, number) for number in range(count)]
            wanted = {tp: self._target(to, tp, committed) for tp in partitions}
        return {tp: self._within_log(tp, offset) for tp, offset in wanted.items()}

    def store(self, offsets: Offsets, metadata: str = "") -> None:
        """Commit offsets for the group, which must have no live members."""
        positions = {}
        for tp, offset in offsets.items():
            epochs = getattr(self._backend.partition(*tp), "epochs", None)  # Apache Kafka's are not known
            epoch = epochs.epoch_of(offset - 1) if epochs is not None and offset else NO_LEADER_EPOCH
            positions[tp] = OffsetAndMetadata(offset, metadata, epoch)
        self.store_positions(positions)

    def store_positions(self, positions: dict[TopicPartition, OffsetAndMetadata]) -> None:
        """Like `store`, for offsets that have their leader epochs."""
        event = events.OffsetCommit(token=0, offsets=positions)
        reply: events.OffsetCommitReply = self._backend.call_group(self._group_id, event)
        for error in reply.errors.values():
            if error is not None:
                raise error

    def _target(self, to: str | int | datetime, tp: TopicPartition, committed: Offsets) -> int:
        partition = self._backend.partition(*tp)
        view = view_of(partition)
        if isinstance(to, int) and not isinstance(to, bool):
            return to
        if to == "earliest":
            return view.log_start_offset
        if to == "latest":
            return self._lookup.end_offset(partition)
        if isinstance(to, datetime):
            return self._offset_at(tp, to)
        word, _, number = to.partition(":") if isinstance(to, str) else ("", "", "")
        if word in ("timestamp", "shift") and number.removeprefix("-").isdecimal():
            if word == "shift":
                return committed.get(tp, view.log_start_offset) + int(number)
            return self._offset_at(tp, int(number))
        raise ConfigError(
            f"invalid to={to!r} for reset_offsets(): expected 'earliest', 'latest', 'timestamp:MS', "
            "'shift:N', a datetime, an offset, or a mapping of partitions to offsets",
            option="to",
            value=to,
            allowed="'earliest', 'latest', 'timestamp:MS', 'shift:N', a datetime, an int, a mapping",
            suggestion={
                "beginning": "earliest",
                "smallest": "earliest",
                "end": "latest",
                "largest": "latest",
            }.get(str(to)),
        )

    def _offset_at(self, tp: TopicPartition, time: int | datetime) -> int:
        partition = self._backend.partition(*tp)
        first = self._lookup.for_timestamp(partition, time)
        return self._lookup.end_offset(partition) if first is None else first.offset

    def _within_log(self, tp: TopicPartition, offset: object) -> int:
        if isinstance(offset, bool) or not isinstance(offset, int):
            raise ConfigError(
                f"invalid offset {offset!r} for {tp}: expected an integer",
                option="to",
                value=offset,
                allowed="an int",
            )
        partition = self._backend.partition(*tp)
        view = view_of(partition)
        if offset > view.high_watermark:
            check_end_known(partition, view)
        return min(max(offset, view.log_start_offset), view.high_watermark)
