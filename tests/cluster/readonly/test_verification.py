"""Directory verification: problems name their partition, and checkpoints match a full replay."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.controller import metadata
from streamlog.broker.controller.metadata import IMAGE_KIND, METADATA_LOG_ID
from streamlog.broker.coordinators import coordinator_shard
from streamlog.client.services.internals import backend_of
from streamlog.cluster.readonly import verification
from streamlog.cluster.readonly.groups import GroupsFold
from streamlog.cluster.readonly.stores import load_image
from streamlog.cluster.readonly.verification import ProgressReport, verify_directory
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC, ClusterImage, ImageCheckpoint
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.errors import NotAStreamlogDirectoryError
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.keys import CheckpointKind, pack_key
from tests.support.processes import said_by
from tests.support.waiting import until

T0 = TopicPartition("t", 0)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Create a closed cluster with topics t (two partitions, 30 records), u (deleted), c (compacted).

    Group g has committed an offset.
    """
    path = tmp_path / "data"
    with streamlog.open(path, sync="off") as cluster:
        cluster.create_topic("t", partitions=2)
        cluster.create_topic("u")
        cluster.create_topic("c", config={"cleanup.policy": "compact"})
        with cluster.producer() as producer:
            for number in range(30):
                producer.send("t", b"%d" % number, partition=number % 2)
                producer.send("c", b"%d" % number, key=b"%d" % (number % 3))
                if number % 10 == 0:
                    producer.flush()
        commit(cluster, "g", 7)
        cluster.delete_topic("u")
        cluster.clean()
    return path


def commit(cluster: Any, group: str, offset: int) -> None:
    with cluster.consumer(group_id=group) as consumer:
        consumer.assign([T0])
        consumer.commit({T0: offset})


class Opened:
    """A context manager that opens an environment of a closed cluster, so that a test can corrupt it."""

    def __init__(self, path: Path) -> None:
        self.environment = Environment.open(path, sync="off")

    def __enter__(self) -> Environment:
        return self.environment

    def __exit__(self, *_: object) -> None:
        self.environment.close()


def log_id_of(path: Path, topic: str, number: int = 0) -> int:
    with streamlog.open(path, mode="r") as reader:
        return backend_of(reader).topic(topic).partitions[number].log_id


def test_healthy_cluster_has_no_problems(path: Path) -> None:
    told: list[ProgressReport] = []
    report = verify_directory(path, told.append)
    assert report.problems == [] and report.is_sound and report.orphans == []
    assert (report.owner_pid, report.files_checked) == (None, True)
    assert (report.topics, report.groups) == (3, 1)
    partitions = [partition for partition in report.partitions if partition.topic != CONSUMER_OFFSETS_TOPIC]
    assert partitions == [("t", 0), ("t", 1), ("c", 0)]
    assert report.partitions[T0].records == 15
    assert report.partitions[TopicPartition("c", 0)].was_compacted
    assert report.batches == sum(walked.batches for walked in report.partitions.values()) + metadata_batches(
        path
    )
    assert {now.stage for now in told} == {"files", "structure", "batches", "folds"}
    done = [now.done_bytes for now in told]
    assert done == sorted(done) and done[-1] == told[-1].total_bytes == report.size_bytes


def metadata_batches(path: Path) -> int:
    with Opened(path / "metadata") as environment, environment.snapshot() as snapshot:
        return len(list(log.iterate_headers(snapshot, METADATA_LOG_ID)))


def test_empty_cluster_can_be_verified_in_the_owner_process(tmp_path: Path) -> None:
    with (
        streamlog.open(tmp_path / "new", sync="off") as cluster,
        streamlog.open(cluster.path, mode="r") as reader,
    ):
        report = reader.verify()
        assert report.problems == []
        assert (report.topics, report.partitions, report.files_checked) == (0, {}, False)
        assert report.owner_pid is not None


def test_directory_without_a_cluster_raises(tmp_path: Path) -> None:
    with pytest.raises(NotAStreamlogDirectoryError):
        verify_directory(tmp_path)


def test_problems_name_topic_and_partition(path: Path) -> None:
    log_id = log_id_of(path, "t", 1)
    with Opened(path / "broker-0") as environment:
        with environment.snapshot() as snapshot:
            value = bytearray(snapshot.get(pack_key(log_id, 0)) or b"")
            key = pack_key(log_id, 0)
            if not value:
                newest = log.newest_batch_end(snapshot, log_id)
                assert newest is not None
                key = pack_key(log_id, newest[0])
                value = bytearray(snapshot.get(key) or b"")
        value[-1] ^= 4
        transaction = environment.write()
        transaction.put(key, bytes(value))
        transaction.commit()
    [problem] = verify_directory(path).problems
    assert (problem.environment, problem.topic, problem.partition, problem.log_id) == (
        "broker-0",
        "t",
        1,
        log_id,
    )
    assert str(problem).startswith("broker-0: t-1, batch ending at ")


def test_orphan_log_is_reported_but_is_not_a_problem(path: Path) -> None:
    with Opened(path / "broker-0") as environment:
        transaction = environment.write()
        transaction.put(pack_key(15, 3), b"left over")
        transaction.commit()
    report = verify_directory(path)
    assert report.problems == []
    assert [(orphan.environment, orphan.log_id, orphan.batches) for orphan in report.orphans] == [
        ("broker-0", 15, 1)
    ]


def test_corrupt_pages_are_reported_and_their_logs_are_skipped(path: Path) -> None:
    file = path / "broker-0" / "data.mdb"
    data = bytearray(file.read_bytes())
    page = 4096
    for start in range(2 * page, len(data), page):
        data[start + 10 : start + 16] = b"\xff" * 6
    file.write_bytes(bytes(data))
    report = verify_directory(path)
    assert report.files_checked and not report.is_sound
    assert {problem.environment for problem in report.problems} == {"broker-0"}
    assert report.topics == 3, "the metadata is whole"
    assert report.partitions == {}


def test_file_check_is_discarded_if_an_owner_writes_during_it(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pages then come from two different points in time and contradict each other."""

    def walk_while_somebody_writes(environment: Path) -> list[str]:
        writes = f"""if True:
            import streamlog
            with streamlog.open({str(path)!r}) as cluster, cluster.producer() as producer:
                cluster.create_topic("new", exist_ok=True)
                producer.send("new", b"1")
            """
        said_by(writes, "0")
        return ["leaf keys out of order"]

    monkeypatch.setattr(verification, "verify_file", walk_while_somebody_writes)
    report = verify_directory(path)
    assert report.problems == [] and not report.files_checked


def test_corrupt_metadata_log_is_reported(path: Path) -> None:
    with Opened(path / "metadata") as environment:
        with environment.snapshot() as snapshot:
            newest = log.newest_batch_end(snapshot, METADATA_LOG_ID)
            assert newest is not None
            key = pack_key(METADATA_LOG_ID, newest[0])
            value = bytearray(snapshot.get(key) or b"")
        value[-1] ^= 1
        transaction = environment.write()
        transaction.put(key, bytes(value))
        transaction.commit()
    report = verify_directory(path)
    said = [(problem.environment, problem.what) for problem in report.problems]
    assert ("metadata", "the batch is corrupt") in said
    assert ("metadata", "the metadata log cannot be replayed") in said


# -- folds ---------------------------------------------------------------------------------------------------


def test_wrong_image_checkpoint_is_reported(path: Path) -> None:
    with Opened(path / "metadata") as environment:
        image = ClusterImage()
        with environment.snapshot() as snapshot:
            end = load_image(snapshot, image, 0)
        transaction = environment.write()
        log.put_extra(
            transaction, METADATA_LOG_ID, IMAGE_KIND, msgspec.msgpack.encode((end, image.checkpoint()))
        )
        transaction.commit()
    assert verify_directory(path).is_sound
    with Opened(path / "metadata") as environment:
        lie = msgspec.structs.replace(image.checkpoint(), next_log_id=4711)
        transaction = environment.write()
        log.put_extra(transaction, METADATA_LOG_ID, IMAGE_KIND, msgspec.msgpack.encode((end, lie)))
        transaction.commit()
    [problem] = verify_directory(path).problems
    assert problem.what == "next_log_id in the metadata checkpoint does not match the log"
    assert (problem.expected, problem.actual) == (str(image.next_log_id), "4711")


def test_unreadable_checkpoints_are_reported_and_ignored_by_readers(path: Path) -> None:
    log_id = log_id_of(path, CONSUMER_OFFSETS_TOPIC, coordinator_partition("g"))
    for name, owner in (("metadata", METADATA_LOG_ID), ("broker-0", log_id)):
        with Opened(path / name) as environment:
            transaction = environment.write()
            log.put_extra(transaction, owner, IMAGE_KIND, b"\x92\x07")
            transaction.commit()
    said = [
        (problem.environment, problem.what, problem.actual) for problem in verify_directory(path).problems
    ]
    assert said == [
        ("metadata", "the metadata log cannot be replayed", said[0][2]),
        ("broker-0", "the group records cannot be replayed", "the group checkpoint cannot be decoded"),
    ]
    with streamlog.open(path, mode="r") as reader:
        assert reader.consumer_group("g", ["t"]).offsets()


def test_wrong_group_checkpoint_is_reported(path: Path) -> None:
    number = coordinator_partition("g")
    log_id = log_id_of(path, CONSUMER_OFFSETS_TOPIC, number)
    with Opened(path / "broker-0") as environment:
        fold = GroupsFold(log_id)
        with environment.snapshot() as snapshot:
            checkpoint = log.load_checkpoint(snapshot, log_id)
            assert checkpoint is not None
            while fold.advance(snapshot, checkpoint.log_end_offset):
                pass
        for latest in (fold.latest, {}):
            transaction = environment.write()
            value = msgspec.msgpack.encode((checkpoint.log_end_offset, latest))
            log.put_extra(transaction, log_id, CheckpointKind.FOLD, value)
            transaction.commit()
            environment.close()
            problems = verify_directory(path).problems
            if latest:
                assert problems == []
                environment = Environment.open(path / "broker-0", sync="off")
    [problem] = problems
    assert problem.what == "group 'g' in the checkpoint does not match the log"
    assert (problem.topic, problem.partition) == (CONSUMER_OFFSETS_TOPIC, number)
    assert "offset=7" in problem.expected


@pytest.fixture
def often(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Make folds checkpoint every few records."""
    monkeypatch.setattr(coordinator_shard, "CHECKPOINT_EVERY_RECORDS", 5)
    monkeypatch.setattr(metadata, "CHECKPOINT_EVERY_RECORDS", 3)
    yield


def test_state_rebuilt_by_replay_equals_state_from_checkpoints(tmp_path: Path, often: None) -> None:
    """The owner's live state, the state from checkpoints and the state from a full replay are equal.

    The test creates and deletes topics, commits offsets, empties and deletes groups, and compacts the offsets
    topic.
    """
    path = tmp_path / "data"
    for opening in range(3):
        with streamlog.open(path, sync="off") as cluster, streamlog.open(path, mode="r") as reader:
            cluster.create_topic("t", exist_ok=True)
            for turn in range(8):
                name = f"topic-{opening}-{turn}"
                cluster.create_topic(name, partitions=1 + turn % 3)
                if turn % 2:
                    cluster.delete_topic(name)
                else:
                    cluster.topic(name).alter_config({"retention.ms": 1000 + turn})
                for group in range(4):
                    commit(cluster, f"g{group}", 10 * opening + turn)
                if turn == 5:
                    cluster.consumer_group("g3").delete()
                if turn == 6:
                    cluster.clean()
                assert reader.verify().problems == []
            with cluster.consumer_group("live", ["t"]).consumer() as member:
                while not member.assignment:
                    member.poll(0.05)
                assert reader.verify().problems == []
            check_same(cluster, reader)
        assert verify_directory(path).problems == []
    with Opened(path / "metadata") as environment, environment.snapshot() as snapshot:
        saved = log.get_extra(snapshot, METADATA_LOG_ID, IMAGE_KIND)
        assert saved is not None, "there was a checkpoint to compare"
        assert msgspec.msgpack.decode(saved, type=tuple[int, ImageCheckpoint])[0] > 10


def check_same(cluster: Any, reader: Any) -> None:
    """Assert that the owner's live state equals the state that a reader computes."""
    own, folded = brokers_of(cluster).metadata.image, backend_of(reader).image()
    assert own.checkpoint() == folded.checkpoint()
    live = {
        hosted.group_id: hosted.machine
        for hosted in brokers_of(cluster).coordinator.groups()
        if not hosted.machine.is_vacant
    }
    seen = {
        group.group_id: group.machine
        for group in backend_of(reader).coordinator.groups()
        if not group.machine.is_vacant
    }
    assert sorted(live) == sorted(seen) == ["g0", "g1", "g2", "g3", "live"]
    for group_id, machine in live.items():
        assert machine.all_committed() == seen[group_id].all_committed()
        assert machine.view().generation == seen[group_id].view().generation
        assert machine.state == seen[group_id].state


def test_missing_log_checkpoint_is_reported_and_rebuilt(path: Path) -> None:
    """A checkpoint is a cache: opening rebuilds it from the batches, and nothing is overwritten."""
    log_id = log_id_of(path, "t")
    with Opened(path / "broker-0") as environment:
        transaction = environment.write()
        assert transaction.delete(pack_key(log_id, 1 << 63))
        transaction.commit()
    assert [problem.what for problem in verify_directory(path).problems] == ["the checkpoint is missing"]
    with streamlog.open(path, sync="off") as cluster:
        assert cluster.topic("t")[0].high_watermark == 15
        with cluster.producer() as producer:
            assert producer.send("t", b"next", partition=0).result(5).offset == 15
    assert verify_directory(path).problems == []


@pytest.fixture
def replicated(tmp_path: Path) -> Path:
    """Create a closed two-broker cluster whose partition had several leader epochs, one without records."""
    path = tmp_path / "data"
    with streamlog.open(path, brokers=2, sync="off") as cluster:
        cluster.create_topic("t", replication_factor=2)
        with cluster.producer() as producer:
            for number in range(5):
                if number != 2:
                    producer.send("t", b"%d" % number).result(20)
                partition = cluster.topic("t")[0]
                broker = cluster.brokers[partition.leader]
                broker.stop()
                broker.start()
                # Otherwise the cluster could close before the broker has seen all epochs.
                until(lambda partition=partition: len(partition.isr) == 2)
            producer.send("t", b"last").result(20)
    return path


def test_leader_epochs_that_contradict_the_batches_are_reported(replicated: Path) -> None:
    report = verify_directory(replicated)
    assert not report.problems
    environment = Environment.open(replicated / "broker-0")
    [(log_id, entries)] = [item for item in epochs_of(environment).items() if len(item[1]) > 2]
    wrong = [*entries[:-1], (entries[-1][0] + 1, entries[-1][1])]
    transaction = environment.write()
    log.put_extra(transaction, log_id, CheckpointKind.LEADER_EPOCHS, msgspec.msgpack.encode(wrong))
    transaction.commit()
    environment.close()
    [problem] = verify_directory(replicated).problems
    assert problem.what.startswith("the list of leader epochs does not match the batch at offset")
    assert (problem.environment, problem.topic, problem.partition) == ("broker-0", "t", 0)


def test_untrimmed_batches_below_the_log_start_need_no_leader_epoch(replicated: Path) -> None:
    """A process can be killed after it advances the log start but before it trims the log."""
    environment = Environment.open(replicated / "broker-0")
    [(log_id, entries)] = [item for item in epochs_of(environment).items() if len(item[1]) > 2]
    with environment.snapshot() as snapshot:
        checkpoint = log.load_checkpoint(snapshot, log_id)
    assert checkpoint is not None and entries[-1][1] > 0
    transaction = environment.write()
    log.put_checkpoint(
        transaction, log_id, msgspec.structs.replace(checkpoint, log_start_offset=entries[-1][1])
    )
    log.put_extra(transaction, log_id, CheckpointKind.LEADER_EPOCHS, msgspec.msgpack.encode(entries[-1:]))
    transaction.commit()
    environment.close()
    assert verify_directory(replicated).problems == []


def epochs_of(environment: Environment) -> dict[int, list[tuple[int, int]]]:
    with environment.snapshot() as snapshot:
        return {
            log_id: msgspec.msgpack.decode(value, type=list[tuple[int, int]])
            for log_id in log.log_ids(snapshot)
            if (value := log.get_extra(snapshot, log_id, CheckpointKind.LEADER_EPOCHS)) is not None
        }


def test_replicated_group_is_counted_once(tmp_path) -> None:
    with streamlog.open(tmp_path, brokers=3, sync="off") as cluster:
        cluster.create_topic("t")
        cluster.consumer_group("g", ["t"]).reset_offsets("earliest")
    with streamlog.open(tmp_path, mode="r") as reader:
        assert reader.verify().groups == 1
