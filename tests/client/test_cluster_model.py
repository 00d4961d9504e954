"""Model-based tests of the whole client against a naive dict of lists.

Hypothesis generates sequences of appends in both body layouts, reads, seeks, retention, compaction,
`delete_records`, truncation and reopening, on topics with up to three partitions. The model stores the record
at each offset and the batch boundaries, because deletion and truncation work on whole batches.
"""

import shutil
import tempfile
import time
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    Bundle,
    RuleBasedStateMachine,
    consumes,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

import streamlog
from streamlog import Record, TopicPartition
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests import api
from streamlog.errors import OffsetOutOfRangeError, PolicyViolationError, UnknownTopicOrPartitionError
from streamlog.format import batch as batches

SHARED_MEMORY = Path("/dev/shm")
ANCIENT_MS = 1_000
KEYS = st.sampled_from([b"a", b"b", b"c", b"d"])
VALUES = st.one_of(st.none(), st.binary(max_size=6))
ITEMS = st.lists(st.tuples(KEYS, VALUES, st.booleans()), min_size=1, max_size=6)
OFFSETS = st.integers(0, 60)

Entry = tuple[bytes | None, bytes | None, int]


class Log:
    """A naive model of one partition: its records by offset, its start and end, and its batches."""

    def __init__(self) -> None:
        self.entries: dict[int, Entry] = {}
        self.start = 0
        self.end = 0
        self.batches: list[tuple[int, int]] = []  # the first and end offset of each batch
        self.position = 0  # the reader's position

    def append(self, entries: list[Entry]) -> None:
        for number, entry in enumerate(entries):
            self.entries[self.end + number] = entry
        self.batches.append((self.end, self.end + len(entries)))
        self.end += len(entries)

    def begin_at(self, offset: int) -> None:
        self.start = max(self.start, offset)
        self.entries = {at: entry for at, entry in self.entries.items() if at >= self.start}
        self.batches = [(first, after) for first, after in self.batches if after > self.start]

    def truncate(self, offset: int) -> None:
        """Remove the batches that extend past `offset`; the log may then end in a compaction gap."""
        reached = [first for first, after in self.batches if after > offset]
        if reached:
            self.end = max(min(offset, *reached), self.start)
        self.entries = {at: entry for at, entry in self.entries.items() if at < self.end}
        self.batches = [(first, after) for first, after in self.batches if after <= self.end]

    def visible(self, offset: int) -> list[tuple[int, Entry]]:
        return sorted((at, entry) for at, entry in self.entries.items() if at >= offset)


def shown(records: list[Record]) -> list[tuple[int, Entry]]:
    return [(record.offset, (record.key, record.value, record.timestamp)) for record in records]


class ClusterModel(RuleBasedStateMachine):
    topics = Bundle("topics")

    @initialize()
    def open(self) -> None:
        self.path = Path(
            tempfile.mkdtemp(prefix="streamlog-model-", dir=SHARED_MEMORY if SHARED_MEMORY.is_dir() else None)
        )
        self.cluster = streamlog.open(self.path / "d", sync="off", log_cleaner_enable=False)
        self.logs: dict[TopicPartition, Log] = {}
        self.compacted: set[str] = set()
        self.created = 0
        self.now_ms = time.time_ns() // 1_000_000
        self.reader = self.cluster.consumer(auto_offset_reset="earliest")

    def teardown(self) -> None:
        if hasattr(self, "cluster"):
            self.cluster.close()
            shutil.rmtree(self.path)

    # -- topics ----------------------------------------------------------------------------------------------

    @rule(target=topics, partitions=st.integers(1, 2), compacted=st.booleans())
    def create(self, partitions: int, compacted: bool) -> str:
        name = f"t{self.created}"
        self.created += 1
        config = (
            {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0}
            if compacted
            else {"retention.ms": 86_400_000}
        )
        self.cluster.create_topic(name, partitions=partitions, config=config)
        self.logs |= {TopicPartition(name, number): Log() for number in range(partitions)}
        if compacted:
            self.compacted.add(name)
        self.assign()
        return name

    @rule(topic=consumes(topics), again=st.booleans())
    def delete(self, topic: str, again: bool) -> None:
        self.cluster.delete_topic(topic)
        for tp in [tp for tp in self.logs if tp.topic == topic]:
            del self.logs[tp]
        self.assign()
        with pytest.raises(UnknownTopicOrPartitionError):
            self.cluster.topic(topic)

    @rule(topic=topics)
    def grow(self, topic: str) -> None:
        total = len(self.cluster.topic(topic)) + 1
        if total <= 3:
            self.cluster.topic(topic).add_partitions(total)
            self.logs[TopicPartition(topic, total - 1)] = Log()
            self.assign()

    def assign(self) -> None:
        self.reader.assign(self.logs)
        for tp, log in self.logs.items():
            self.reader.seek(tp, log.position)

    # -- writing ---------------------------------------------------------------------------------------------

    def entries(self, items: list[tuple[bytes, bytes | None, bool]]) -> list[Entry]:
        return [(key, value, ANCIENT_MS if ancient else self.now_ms) for key, value, ancient in items]

    @rule(topic=topics, number=st.integers(0, 2), items=ITEMS, codec=st.sampled_from(["none", "zstd"]))
    def send(
        self, topic: str, number: int, items: list[tuple[bytes, bytes | None, bool]], codec: str
    ) -> None:
        number %= len(self.cluster.topic(topic))
        log = self.logs[TopicPartition(topic, number)]
        entries = self.entries(items)
        with self.cluster.producer(linger_ms=60_000, compression=codec) as producer:
            futures = producer.send_many(
                topic, [Record(topic, number, -1, timestamp, key, value) for key, value, timestamp in entries]
            )
            assert [metadata.offset for metadata in futures.result()] == list(
                range(log.end, log.end + len(entries))
            )
        log.append(entries)

    @rule(topic=topics, items=ITEMS)
    def produce_as_the_wire_does(self, topic: str, items: list[tuple[bytes, bytes | None, bool]]) -> None:
        """Append a batch in Kafka's own body layout."""
        log = self.logs[TopicPartition(topic, 0)]
        entries = self.entries(items)
        keys, values, timestamps = (list(column) for column in zip(*entries, strict=True))
        sealed = batches.seal_v2_columns(keys, values, timestamps=timestamps)
        [produced] = brokers_of(self.cluster).broker.call(api.Produce([(topic, 0, sealed)]))
        assert (produced.error, produced.base_offset) == (None, log.end)
        log.append(entries)

    # -- reading ---------------------------------------------------------------------------------------------

    @rule(topic=topics, offset=OFFSETS, most=st.integers(1, 50))
    def read(self, topic: str, offset: int, most: int) -> None:
        log = self.logs[TopicPartition(topic, 0)]
        partition = self.cluster.topic(topic)[0]
        if offset == 0 or log.start <= offset <= log.end:
            assert shown(partition.read(offset, most)) == log.visible(offset)[:most]
        else:
            with pytest.raises(OffsetOutOfRangeError):
                partition.read(offset, most)

    @rule(topic=topics, offset=OFFSETS)
    def seek(self, topic: str, offset: int) -> None:
        tp = TopicPartition(topic, 0)
        self.logs[tp].position = offset
        self.reader.seek(tp, offset)
        assert self.reader.position(tp) == offset

    @rule(topic=topics, most=st.integers(1, 40))
    def poll(self, topic: str, most: int) -> None:
        """Poll one partition at a time, so that the model can predict the result."""
        tp = TopicPartition(topic, 0)
        log = self.logs[tp]
        others = [other for other in self.logs if other != tp]
        self.reader.pause(*others)
        records = self.reader.poll(0, max_records=most)
        self.reader.resume(*others)
        if not log.start <= log.position <= log.end:
            log.position = log.start  # auto_offset_reset="earliest"
        expected = log.visible(log.position)[:most]
        assert shown(records) == expected
        if expected and len(log.visible(log.position)) > len(expected):
            log.position = expected[-1][0] + 1
        else:
            log.position = log.end
        if expected and expected[-1][0] + 1 < log.end and log.position == log.end:
            # Compaction removed everything after the last record, so the position may be before or after the
            # gap.
            assert expected[-1][0] < self.reader.position(tp) <= log.end
            log.position = self.reader.position(tp)
        assert self.reader.position(tp) == log.position

    @rule(topic=topics, timestamp=st.sampled_from([0, ANCIENT_MS, ANCIENT_MS + 1, 10**15]))
    def by_time(self, topic: str, timestamp: int) -> None:
        tp = TopicPartition(topic, 0)
        expected = next((at for at, (_, _, stamp) in self.logs[tp].visible(0) if stamp >= timestamp), None)
        found = self.reader.offsets_for_times({tp: timestamp})[tp]
        assert (None if found is None else found.offset) == expected

    # -- deleting --------------------------------------------------------------------------------------------

    @rule(topic=topics, offset=OFFSETS)
    def delete_records(self, topic: str, offset: int) -> None:
        log = self.logs[TopicPartition(topic, 0)]
        partition = self.cluster.topic(topic)[0]
        if topic in self.compacted:
            with pytest.raises(PolicyViolationError):
                partition.delete_records(offset)
        elif offset > log.end:
            with pytest.raises(OffsetOutOfRangeError):
                partition.delete_records(offset)
        else:
            log.begin_at(offset)
            assert partition.delete_records(offset) == log.start
            self.assign()

    @rule(topic=topics, offset=OFFSETS)
    def truncate(self, topic: str, offset: int) -> None:
        """Truncate the log as a follower would; the client must detect it."""
        log = self.logs[TopicPartition(topic, 0)]
        if log.start <= offset <= log.end:
            brokers_of(self.cluster).broker.call(api.TruncateTail(topic, 0, offset))
            log.truncate(offset)
            self.assign()

    @precondition(lambda self: self.logs)
    @rule()
    def clean(self) -> None:
        """Run retention and compaction, and check what they removed and what they kept."""
        self.cluster.clean()
        for tp, log in self.logs.items():
            partition = self.cluster.topic(tp.topic)[tp.partition]
            left = dict(shown(partition.read(0, 10_000)))
            if tp.topic in self.compacted:
                self.check_compacted(log, left)
                log.entries = left
                # A batch with no remaining records is removed, unless it is the last one.
                log.batches = [
                    (first, after)
                    for first, after in log.batches
                    if after == log.end or any(first <= at < after for at in left)
                ]
            else:
                start = partition.log_start_offset
                deleted = [entry for at, entry in log.entries.items() if at < start]
                assert all(stamp == ANCIENT_MS for _, _, stamp in deleted), "retention took what is young"
                log.begin_at(start)
                for first, after in log.batches[:1]:
                    if first < start:
                        continue  # the batch keeps the timestamp of its newest record, even if deleted
                    held = [log.entries[at] for at in range(first, after)]
                    assert any(stamp != ANCIENT_MS for _, _, stamp in held) or after == log.end, (
                        "retention left what is old"
                    )
        self.assign()

    @staticmethod
    def check_compacted(log: Log, left: dict[int, Entry]) -> None:
        assert left.items() <= log.entries.items(), "compaction invented or changed a record"
        last_batch = log.batches[-1][0] if log.batches else log.end
        newest: dict[bytes | None, int] = {}
        for at, (key, _, _) in log.visible(0):
            if at < last_batch:
                newest[key] = at
            else:
                assert at in left, "the last batch is not cleaned"
        for key, at in newest.items():
            assert at in left, f"the last value of {key!r} is gone"
        assert {at for at in left if at < last_batch} == set(newest.values()), "an older value was left"

    @rule()
    def reopen(self) -> None:
        self.cluster.close()
        self.cluster = streamlog.open(self.path / "d", sync="off", log_cleaner_enable=False)
        self.reader = self.cluster.consumer(auto_offset_reset="earliest")
        self.assign()

    # -- invariants ------------------------------------------------------------------------------------------

    @invariant()
    def cluster_matches_model(self) -> None:
        if not hasattr(self, "cluster"):
            return
        assert self.cluster.topics == sorted({tp.topic for tp in self.logs})
        for tp, log in self.logs.items():
            partition = self.cluster.topic(tp.topic)[tp.partition]
            assert (partition.log_start_offset, partition.high_watermark, partition.log_end_offset) == (
                log.start,
                log.end,
                log.end,
            )
            assert shown(partition.read(0, 10_000)) == log.visible(0)


def run(examples: int, steps: int) -> None:
    """Run the model. Short runs are derandomized to be reproducible; long runs try new sequences."""
    run_state_machine_as_test(  # type: ignore[no-untyped-call]
        ClusterModel,
        settings=settings(
            max_examples=examples,
            stateful_step_count=steps,
            deadline=None,
            derandomize=examples < 100,
            database=None,
            suppress_health_check=list(HealthCheck),
        ),
    )


def test_any_sequence_of_steps_agrees_with_the_model() -> None:
    run(40, 30)


@pytest.mark.long
def test_many_sequences_of_steps_agree_with_the_model() -> None:
    run(200, 60)
