"""Retention, compaction and expiry: scheduling, choice of partitions, and isolation of failures."""

import os
import subprocess
import sys
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions import deletion
from streamlog.broker.partitions.reading import LogReader
from streamlog.broker.requests import api
from streamlog.broker.turns.turn import Tick
from streamlog.cluster import lifecycle
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.cluster.housekeeping import FIRST_RUN_AFTER_MS, STALE_READERS_MS, Housekeeping
from streamlog.errors import ClosedError, CorruptRecordError, StorageError
from streamlog.format.batch import seal_columnar
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.storage import cleaner, log
from streamlog.storage.keys import CheckpointKind, checkpoint_key
from streamlog.testing import Simulation
from tests.broker.builders import in_thread, opened, produce, values_of


class Clocked:
    def __init__(self, path: Path, **options: Any) -> None:
        self.clock = ManualClock(1_000_000_000)
        self.cluster = opened(path, ThreadedRuntime(self.clock), **options)
        self.house = self.cluster.housekeeping

    def produce(self, topic: str, *values: bytes, key: bytes | None = None) -> None:
        keys = None if key is None else [key] * len(values)
        produce(self.cluster, topic, 0, *values, timestamp=self.clock.wall_ms(), keys=keys)


@pytest.fixture
def clocked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)
    monkeypatch.setattr(deletion, "SLICE_PAUSE_MS", 0)
    clocked = Clocked(tmp_path / "c")
    yield clocked
    clocked.cluster.close()


def trim(cluster: BrokerCluster) -> None:
    while cluster.broker.deletions.deadline_ms() is not None:
        cluster.broker.call(Tick())


def test_retention_by_time(clocked: Clocked) -> None:
    clocked.cluster.create_topic("t", 1, 1, {"retention.ms": "1000"})
    clocked.produce("t", b"old")
    clocked.clock.advance(600)
    clocked.produce("t", b"young")
    clocked.clock.advance(401)
    assert clocked.house.run_now().retained == 1
    assert values_of(clocked.cluster, "t", 0) == [(1, b"young")]
    assert clocked.house.run_now().retained == 0


def test_retention_by_size_ignores_records_that_are_being_deleted(clocked: Clocked) -> None:
    """Two runs before trimming has finished must not delete twice as much."""
    cluster = clocked.cluster
    cluster.create_topic("t", 1, 1, {})
    for number in range(20):
        clocked.produce("t", b"%02d" % number * 50)
    size_bytes = cluster.partition("t", 0).state.size_bytes
    cluster.alter_topic("t", {"retention.bytes": str(size_bytes // 2)})
    assert clocked.house.run_now().retained == 1
    start = cluster.partition("t", 0).state.log_start_offset
    assert start == 10
    assert clocked.house.run_now().retained == 0
    assert cluster.partition("t", 0).state.log_start_offset == start
    trim(cluster)
    assert clocked.house.run_now().retained == 0
    assert cluster.partition("t", 0).state.log_start_offset == start


def test_explicitly_deleted_records_do_not_make_retention_delete_more(clocked: Clocked) -> None:
    cluster = clocked.cluster
    cluster.create_topic("t", 1, 1, {})
    for number in range(20):
        clocked.produce("t", b"%02d" % number * 50)
    cluster.delete_records("t", 0, 10)
    cluster.alter_topic("t", {"retention.bytes": str(cluster.partition("t", 0).state.size_bytes * 6 // 10)})
    clocked.house.run_now()
    assert cluster.partition("t", 0).state.log_start_offset == 10, "half of it is deleted already"


def test_forced_run_applies_retention_while_a_deletion_is_in_progress(clocked: Clocked) -> None:
    cluster = clocked.cluster
    cluster.create_topic("t", 1, 1, {"retention.ms": "1000"})
    clocked.produce("t", b"deleted by hand")
    clocked.produce("t", b"old")
    clocked.clock.advance(1001)
    clocked.produce("t", b"young")
    cluster.delete_records("t", 0, 1)
    assert cluster.broker.deletions.trimming
    assert clocked.house.run_now().retained == 1
    assert values_of(cluster, "t", 0) == [(2, b"young")]


def test_compaction_keeps_the_latest_record_of_each_key(clocked: Clocked) -> None:
    cluster = clocked.cluster
    cluster.create_topic("k", 1, 1, {"cleanup.policy": "compact"})
    for number in range(5):
        clocked.produce("k", b"%d" % number, key=b"key")
    clocked.produce("k", b"other", key=b"other")
    report = clocked.house.run_now()
    assert report.compacted == 1 and report.compacted_bytes > 0
    assert [value for _, value in values_of(cluster, "k", 0)] == [b"4", b"other"]


def test_compaction_ignores_a_corrupt_cleaner_checkpoint(clocked: Clocked) -> None:
    clocked.cluster.create_topic("t", 1, 1, {"cleanup.policy": "compact"})
    for value in (b"a", b"b", b"c"):
        clocked.produce("t", value, key=b"k")
    transaction = clocked.cluster.broker.environment.write()
    log_id = clocked.cluster.partition("t", 0).log_id
    transaction.put(checkpoint_key(log_id, CheckpointKind.CLEANER), b"?")
    transaction.commit()
    assert clocked.house.run_now().compacted == 1
    assert values_of(clocked.cluster, "t", 0) == [(1, b"b"), (2, b"c")], "the newest batch is left alone"


@pytest.mark.parametrize("keeps_epoch", [False, True])
def test_a_transaction_whose_marker_was_compacted_away_is_not_open_after_a_restart(
    tmp_path: Path, keeps_epoch: bool
) -> None:
    """The producer checkpoint has the first record of the transaction but not its marker.

    If the transaction were treated as open, `read_committed` consumers would block.
    """
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 1, 1, {"cleanup.policy": "compact", "delete.retention.ms": "0"})
    producer_id, epoch = call_transaction(
        cluster, "x", api.InitProducerId(60_000, cluster.metadata.new_producer_id())
    )
    stamp = {"producer_id": producer_id, "producer_epoch": epoch, "base_sequence": 0, "transactional": True}
    batch = seal_columnar([b"k"], [b"old"], timestamps=1, **stamp)
    assert cluster.broker.call(api.Produce([("t", 0, batch)], transactional_id="x"))[0].error is None
    call_transaction(cluster, "x", api.EndTxn(producer_id, epoch, True, keeps_epoch=keeps_epoch))
    for _ in range(5):
        produce(cluster, "t", 0, b"new", keys=[b"k"])
        cluster.housekeeping.run_now()
    partition = cluster.broker.partition("t", 0)
    assert partition.producers is not None
    known = partition.producers.states
    with cluster.broker.environment.snapshot() as snapshot:
        headers = [stored.header for stored in log.iterate_headers(snapshot, partition.log_id)]
    epochs = [header.producer_epoch for header in headers if header.is_control]
    assert epochs == [known[producer_id].producer_epoch], "the marker of a producer that lives stays, emptied"
    cluster.close()
    cluster = opened(tmp_path / "c")
    partition = cluster.broker.partition("t", 0)
    assert partition.producers is not None and partition.producers.states == known
    assert partition.state.last_stable_offset == partition.state.log_end_offset
    cluster.close()


def test_one_corrupt_partition_does_not_keep_the_others_from_being_cleaned(
    clocked: Clocked, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("a", "b", "c"):
        clocked.cluster.create_topic(name, 1, 1, {"retention.ms": "1000"})
        clocked.produce(name, b"old")
    clocked.clock.advance(2_000)
    read = LogReader.open

    def corrupt(reader: LogReader, partition: Any) -> Any:
        if partition.topic == "a":
            raise CorruptRecordError("a flipped bit")
        return read(reader, partition)

    monkeypatch.setattr(LogReader, "open", corrupt)
    with pytest.raises(CorruptRecordError):
        clocked.house.run_now()
    monkeypatch.undo()
    starts = [clocked.cluster.partition(name, 0).state.log_start_offset for name in ("a", "b", "c")]
    assert starts == [0, 1, 1]


def test_a_topic_deleted_during_the_run_is_skipped(clocked: Clocked, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("a", "b"):
        clocked.cluster.create_topic(name, 2, 1, {"retention.ms": "1000"})
        clocked.produce(name, b"old")
    clocked.clock.advance(2_000)
    broker = clocked.cluster.broker
    find = broker.partition

    def deleting(topic: str, number: int) -> Any:
        if topic == "a" and "a" in clocked.cluster.topics:
            monkeypatch.undo()
            clocked.cluster.delete_topic("a")
        return find(topic, number)

    monkeypatch.setattr(broker, "partition", deleting)
    assert clocked.house.run_now().retained == 1


@pytest.mark.parametrize("leave", [lifecycle.stop, lifecycle.crash])
def test_a_broker_that_leaves_during_the_run_does_not_end_the_cleaner(
    monkeypatch: pytest.MonkeyPatch, leave: Callable[[BrokerCluster, int], None]
) -> None:
    simulation = Simulation(seed=1)
    opened = streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation)
    opened.create_topic("t", 2, 1, {"cleanup.policy": "compact"})
    cluster = brokers_of(opened)
    house = brokers_of(opened).housekeeping
    left: list[int] = []

    def leaving(*_: object, **__: object) -> bool:
        if not left:
            left.append(0)
            leave(cluster, 0)
        return True

    monkeypatch.setattr(cleaner, "needs_compaction", leaving)
    following = house.serve(house.next_run_ms)
    assert left and following is not None and house.last_error is None
    lifecycle.start(cluster, left.pop())
    assert house.run_now().compacted == 1, "what the others have"
    opened.close()


def test_concurrent_runs_execute_one_at_a_time(clocked: Clocked, monkeypatch: pytest.MonkeyPatch) -> None:
    import threading

    entered = threading.Event()
    go = threading.Event()
    running: list[int] = []

    clocked.cluster.create_topic("t", 1, 1, {"retention.ms": "1000"})
    broker = clocked.cluster.broker
    look = broker.topic_config

    def slow(topic: Any) -> Any:
        running.append(1)
        assert len(running) == 1
        entered.set()
        assert go.wait(60)
        running.pop()
        return look(topic)

    monkeypatch.setattr(broker, "topic_config", slow)
    first = in_thread(clocked.house.run_now)
    assert entered.wait(60)
    second = in_thread(clocked.house.run_now)
    go.set()
    assert first.result() == second.result() == clocked.house.run_now()


def test_the_first_run_comes_after_opening_and_the_next_after_the_interval(clocked: Clocked) -> None:
    clocked.cluster.create_topic("t", 1, 1, {"retention.ms": "1"})
    clocked.produce("t", b"old")
    now_ms = clocked.clock.monotonic_ms()
    assert clocked.house.serve(now_ms) == now_ms + FIRST_RUN_AFTER_MS
    clocked.clock.advance(FIRST_RUN_AFTER_MS)
    clocked.house.serve(clocked.clock.monotonic_ms())
    interval_ms = clocked.cluster.config.log_retention_check_interval_ms
    assert clocked.house.next_run_ms == clocked.clock.monotonic_ms() + interval_ms
    assert values_of(clocked.cluster, "t", 0) == []


@pytest.mark.parametrize("default", [False, True])
def test_only_compacted_topics_are_checked_between_retention_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, default: bool
) -> None:
    """One compacted topic, such as __consumer_offsets, must not cause all partitions to load every 15 s."""
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)
    clocked = Clocked(tmp_path / "d", **({"log_cleanup_policy": "compact"} if default else {}))
    clocked.cluster.create_topic("t", 1, 1, {"cleanup.policy": "delete"})
    clocked.cluster.create_topic("k", 1, 1, {} if default else {"cleanup.policy": "compact"})
    looked: list[str] = []

    def retain(house: Housekeeping, broker: Any, partition: Any, force: bool) -> bool:
        looked.append("retain " + partition.topic)
        return False

    def compact(house: Housekeeping, limits_of: Any, partition: Any, force: bool) -> None:
        looked.append("compact " + partition.topic)

    monkeypatch.setattr(Housekeeping, "_retain", retain)
    monkeypatch.setattr(Housekeeping, "_compact", compact)
    for _ in range(2):
        following = clocked.house.serve(clocked.clock.monotonic_ms())
        assert following is not None
        clocked.clock.advance(following - clocked.clock.monotonic_ms())
    assert looked == ["compact k"]
    clocked.house.serve(clocked.clock.monotonic_ms())
    assert looked == ["compact k", "retain t", "retain k", "compact k"]
    clocked.cluster.close()


def test_compaction_runs_on_schedule_despite_frequent_wakeups(
    clocked: Clocked, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Steady commits grow the folds, and each fold that is due for a checkpoint wakes the cleaner."""
    clocked.cluster.create_topic("k", 1, 1, {"cleanup.policy": "compact"})
    compacted_at: list[int] = []

    def compact(house: Housekeeping, broker: Any, partition: Any, force: bool) -> None:
        compacted_at.append(clocked.clock.monotonic_ms())

    monkeypatch.setattr(Housekeeping, "_compact", compact)
    backoff_ms = clocked.cluster.config.log_cleaner_backoff_ms
    for _ in range(100):
        clocked.house.serve(clocked.clock.monotonic_ms())
        clocked.clock.advance(backoff_ms // 10)
    gaps = {after - before for before, after in pairwise(compacted_at)}
    assert len(compacted_at) >= 8 and gaps == {backoff_ms}


def test_number_of_compaction_passes_depends_on_the_dedupe_buffer_size(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    passes: list[cleaner.CompactionWork] = []

    class Counted(cleaner.Compaction):
        def __init__(self, environment: Any, log_id: int, work: Any, give_way: Any) -> None:
            super().__init__(environment, log_id, work, give_way)
            passes.append(work)

    monkeypatch.setattr("streamlog.cluster.partition_cleaning.Compaction", Counted)
    for keys_max, expected in ((100, 1), (25, 8)):
        size = keys_max * cleaner.MAP_ENTRY_BYTES
        clocked = Clocked(
            tmp_path / str(keys_max), log_cleaner_dedupe_buffer_size=size, log_cleaner_enable=False
        )
        clocked.cluster.create_topic("k", 1, 1, {"cleanup.policy": "compact"})
        for number in range(200):
            clocked.produce("k", b"%d" % number, key=b"%d" % (number % 100))
        clocked.produce("k", b"the newest batch stays", key=b"new")
        passes.clear()
        assert clocked.house.run_now().compacted == 1
        assert len(passes) == expected
        assert len(values_of(clocked.cluster, "k", 0)) == 101
        clocked.cluster.close()


KILLED_READER = """if True:
    import os, signal, sys
    from pathlib import Path
    from streamlog.storage.env import Environment
    snapshot = Environment.open(Path(sys.argv[1]), read_only=True).snapshot()
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_snapshot_of_a_killed_reader_is_released_within_a_minute(clocked: Clocked) -> None:
    """The snapshot pins every page freed since it was opened, so the file would grow without limit."""
    environment = clocked.cluster.broker.environment
    subprocess.run([sys.executable, "-c", KILLED_READER, str(environment.path)], check=False)
    assert environment.stats().reader_slots == 1
    start_ms = clocked.clock.monotonic_ms()
    while clocked.clock.monotonic_ms() < start_ms + STALE_READERS_MS:
        following = clocked.house.serve(clocked.clock.monotonic_ms())
        assert following is not None
        clocked.clock.advance(following - clocked.clock.monotonic_ms())
    clocked.house.serve(clocked.clock.monotonic_ms())
    assert environment.stats().reader_slots == 0


def test_snapshot_held_open_for_a_minute_is_logged_once(
    clocked: Clocked, caplog: pytest.LogCaptureFixture
) -> None:
    """While a process is suspended during a read, the file grows by everything that is written."""
    clocked.cluster.create_topic("t", 1, 1, {})
    environment = clocked.cluster.broker.environment

    def told_after_a_minute() -> list[str]:
        caplog.clear()
        clocked.produce("t", b"x" * 1000)
        clocked.clock.advance(STALE_READERS_MS)
        clocked.house.serve(clocked.clock.monotonic_ms())
        return [record.getMessage() for record in caplog.records if "snapshot" in record.getMessage()]

    for _ in range(3):
        with environment.snapshot():  # a new snapshot each time
            assert told_after_a_minute() == []
    with environment.snapshot():
        assert told_after_a_minute() == []
        (told,) = told_after_a_minute()
        assert told.startswith(f"process {os.getpid()} has held a snapshot of {environment.location} for")
        ages = clocked.cluster.metrics.snapshot()["kafka.log:type=LogManager,name=OldestReaderCommits"]
        assert ages == {"Value": 2}
        assert told_after_a_minute() == []
    assert told_after_a_minute() == []


def test_failed_run_is_recorded_and_retried(clocked: Clocked, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(house: Housekeeping, **_: bool) -> None:
        raise StorageError("EIO")

    clocked.clock.advance(FIRST_RUN_AFTER_MS)
    with monkeypatch.context() as patch:
        patch.setattr(Housekeeping, "_run", full)
        following = clocked.house.serve(clocked.clock.monotonic_ms())
    assert isinstance(clocked.house.last_error, StorageError) and following is not None
    clocked.clock.advance(clocked.cluster.config.log_retention_check_interval_ms)
    clocked.house.serve(clocked.clock.monotonic_ms())
    assert clocked.house.last_error is None


@pytest.mark.parametrize(
    ("error", "is_logged"), [(StorageError("EIO"), True), (ClosedError("stopped"), False)]
)
def test_failed_run_is_logged_unless_a_broker_has_stopped(clocked, monkeypatch, caplog, error, is_logged):
    def fail(house, **_):
        raise error

    monkeypatch.setattr(Housekeeping, "_run", fail)
    clocked.clock.advance(FIRST_RUN_AFTER_MS)
    assert clocked.house.serve(clocked.clock.monotonic_ms()) is not None
    assert ("will be retried" in caplog.text) == is_logged


def test_offsets_are_expired_at_their_interval(clocked: Clocked, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = clocked.cluster
    asked = []
    cluster.ensure_offsets_topic()
    monkeypatch.setattr(
        type(cluster.broker.coordinators.groups),
        "expire",
        lambda self: asked.append(clocked.clock.monotonic_ms()),
    )
    start_ms = clocked.clock.monotonic_ms()
    while clocked.clock.monotonic_ms() < start_ms + 2 * cluster.config.offsets_retention_check_interval_ms:
        following = clocked.house.serve(clocked.clock.monotonic_ms())
        assert following is not None and following > clocked.clock.monotonic_ms()
        clocked.clock.advance(following - clocked.clock.monotonic_ms())
    clocked.house.serve(clocked.clock.monotonic_ms())
    interval_ms = cluster.config.offsets_retention_check_interval_ms
    assert asked == [start_ms + interval_ms, start_ms + 2 * interval_ms]


def test_closed_housekeeping_rejects_runs_and_stops_its_thread(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "closed")
    house = cluster.housekeeping
    cluster.close()
    with pytest.raises(ClosedError):
        house.run_now()
    assert house.serve(0) is None and "stopped" in repr(house)
