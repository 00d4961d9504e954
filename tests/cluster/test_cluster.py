"""The in-process cluster: failures while opening, interrupted or failed closing, and topics."""

from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.controller.metadata import AppendMetadata
from streamlog.broker.requests.api import CoordinatorRequest, GroupRequest, TransactionRequest
from streamlog.cluster import cluster as broker_cluster
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.coordinator_client import ensure_topic
from streamlog.cluster.peers import Peers
from streamlog.core.cluster.cluster_image import TopicDeleted
from streamlog.errors import (
    ClosedError,
    ClusterLockedError,
    ConfigError,
    CorruptStoreError,
    DiskFullError,
    NetworkFileSystemError,
    StorageError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from streamlog.storage import filesystem
from streamlog.storage.directory import ClusterDirectory
from streamlog.storage.env import Environment
from tests.broker.builders import in_thread, opened, produce, values_of
from tests.broker.interrupting import Interrupt, count_places, interrupted_at, places


def test_failed_open_releases_the_directory(tmp_path: Path) -> None:
    opened(tmp_path / "c").close()
    for brokers, error in ((2, ConfigError), (0, ConfigError)):
        with pytest.raises(error):
            BrokerCluster(ClusterDirectory.open(tmp_path / "c"), brokers, "off", opened_config())
    opened(tmp_path / "c").close()


def opened_config() -> Any:
    from streamlog.config import ClusterConfig

    return ClusterConfig.from_options({})


def test_environment_on_another_device_is_checked_for_a_network_file_system(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check is skipped only for an environment on the same file system as the cluster directory."""
    opened(tmp_path / "c").close()
    metadata = str(tmp_path / "c" / "metadata")
    monkeypatch.setattr(filesystem, "file_system_type", lambda path: "nfs" if path == metadata else "ext4")
    opened(tmp_path / "c").close()
    monkeypatch.setattr(broker_cluster, "device", lambda path: 2 if path == metadata else 1)
    with pytest.raises(NetworkFileSystemError, match="metadata"):
        opened(tmp_path / "c")


def test_second_owner_is_rejected_until_the_first_has_closed(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    with pytest.raises(ClusterLockedError):
        opened(tmp_path / "c")
    cluster.close(), cluster.close()
    opened(tmp_path / "c").close()


def test_close_runs_the_remaining_steps_after_one_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = opened(tmp_path / "c")
    close = Environment.close
    failed: list[Environment] = []

    def failing(environment: Environment, **options: Any) -> bool:
        close(environment, **options)
        if not failed:
            failed.append(environment)
            raise StorageError("EIO")
        return True

    with monkeypatch.context() as patch:
        patch.setattr(Environment, "close", failing)
        with pytest.raises(StorageError):
            cluster.close()
    opened(tmp_path / "c").close()


def test_close_can_be_resumed_after_an_interrupt(tmp_path: Path) -> None:
    measured = opened(tmp_path / "measured")
    total = count_places(measured.close)
    for place in places(total, 25, 20_265):
        path = tmp_path / str(place)
        cluster = opened(path)
        cluster.create_topic("t", 1, 1, {})
        produce(cluster, "t", 0, b"kept")
        where = interrupted_at(place, cluster.close)
        in_thread(cluster.close).result()
        again = opened(path)
        assert values_of(again, "t", 0) == [(0, b"kept")], where
        again.close()


def test_closing_waits_for_readers(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 1, 1, {})
    produce(cluster, "t", 0, b"a")
    snapshot = cluster.broker.environment.snapshot()
    closing = in_thread(cluster.close)
    closing.thread.join(0.05)
    assert closing.thread.is_alive()
    snapshot.close()
    closing.result()
    opened(tmp_path / "c").close()


def test_operations_on_a_closed_cluster_raise_closed_error(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 1, 1, {})
    cluster.close()
    for act in (
        lambda: cluster.create_topic("u", 1, 1, {}),
        lambda: cluster.delete_topic("t"),
        lambda: cluster.alter_topic("t", {}),
        lambda: cluster.create_partitions("t", 2),
        lambda: cluster.delete_records("t", 0, 0),
        lambda: cluster.partition("t", 0),
        cluster.check_usable,
        cluster.ensure_offsets_topic,
    ):
        with pytest.raises(ClosedError):
            act()
    assert "closed" in repr(cluster)


@pytest.mark.parametrize("kind", [GroupRequest, TransactionRequest])
def test_broker_that_stops_while_an_internal_topic_is_created_still_gets_replicas(
    kind: type[CoordinatorRequest], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its replicas catch up later. Without them, losing two more brokers would take down all groups."""
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        backend = brokers_of(cluster)
        ask = backend.ask_controller

        def stop_and_ask(request: Any) -> Any:
            monkeypatch.undo()
            cluster.brokers[2].stop()
            return ask(request)

        monkeypatch.setattr(backend, "ask_controller", stop_and_ask)
        ensure_topic(backend, kind)
        assert {len(one.replicas) for topic in backend.topics.values() for one in topic.partitions} == {3}


def test_broker_and_metadata_log_share_their_busy_state(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    assert cluster.broker.busy is cluster.metadata.busy
    cluster.close()


def test_topics_are_created_on_first_use_only_if_auto_creation_is_enabled(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "auto", auto_create_topics=True)
    made = [in_thread(lambda: cluster.topic_for_client("t")) for _ in range(6)]
    assert len({thread.result().topic_id for thread in made}) == 1
    cluster.close()
    cluster = opened(tmp_path / "plain")
    with pytest.raises(UnknownTopicOrPartitionError):
        cluster.topic_for_client("t")
    cluster.create_topic("t", 1, 1, {})
    with pytest.raises(TopicAlreadyExistsError):
        cluster.create_topic("t", 1, 1, {})
    assert len(cluster.create_partitions("t", 3).partitions) == 3
    cluster.close()


def test_metadata_is_fully_synced_in_every_sync_mode(tmp_path: Path) -> None:
    """A topic whose records survive a power loss must survive too, or the next topic would reuse its log IDs.

    With sync="off", records are synced every `flush_ms`, but nothing would ever sync their topic.
    """
    modes = {}
    for sync in ("full", "normal", "off"):
        cluster = opened(tmp_path / sync, sync=sync)
        modes[sync] = (cluster.metadata.environment.sync_mode, cluster.broker.environment.sync_mode)
        cluster.close()
    assert modes == {"full": ("full", "full"), "normal": ("full", "normal"), "off": ("full", "off")}


def test_housekeeping_completes_an_interrupted_topic_deletion(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 1, 1, {})
    produce(cluster, "t", 0, b"a")
    partition = cluster.partition("t", 0)
    post = cluster.broker.post
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster.broker, "post", lambda *_: (_ for _ in ()).throw(Interrupt()))
        with pytest.raises(Interrupt):
            cluster.delete_topic("t")
    assert partition.view is not None and post == cluster.broker.post
    cluster.housekeeping.run_now()
    assert partition.view is None
    while cluster.broker.deletions.doomed:
        cluster.broker.advance()
    assert cluster.broker.deletions.find_orphans() == 0
    cluster.close()


def test_directory_with_missing_metadata_is_not_treated_as_a_new_cluster(tmp_path: Path) -> None:
    """Otherwise the brokers' logs would be orphans, and the first housekeeping run would delete them."""
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 1, 1, {})
    produce(cluster, "t", 0, b"precious")
    cluster.close()
    (tmp_path / "c" / "metadata").rename(tmp_path / "aside")
    for _ in range(2):
        with pytest.raises(CorruptStoreError, match="metadata"):
            opened(tmp_path / "c")
    (tmp_path / "aside").rename(tmp_path / "c" / "metadata")
    cluster = opened(tmp_path / "c")
    assert values_of(cluster, "t", 0) == [(0, b"precious")]
    cluster.close()


def test_metadata_log_is_exempt_from_the_disk_limit(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c", disk_bytes_max=1 << 20)
    for _ in range(12):
        cluster.metadata.call(AppendMetadata([TopicDeleted("x" * 100_000, "none")], 1))
    assert cluster.metadata.environment.stats().live_bytes > 1 << 20
    cluster.close()


def test_open_can_be_retried_after_it_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Opening a cluster with several brokers writes to the disk, which may be full."""

    def fails(*_: object) -> None:
        raise DiskFullError("no space left")

    streamlog.open(tmp_path / "c", brokers=2, sync="off").close()
    with monkeypatch.context() as full:
        full.setattr("streamlog.cluster.peers.open_peers", fails)
        with pytest.raises(DiskFullError):
            streamlog.open(tmp_path / "c", sync="off")
    streamlog.open(tmp_path / "c", sync="off").close()


def test_sole_broker_keeps_working_after_an_interrupted_add_broker(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def struck(*_: object) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t")
        monkeypatch.setattr(Peers, "joined", struck)
        with pytest.raises(KeyboardInterrupt):
            cluster.add_broker()
        with cluster.producer(delivery_timeout_ms=5_000, request_timeout_ms=1_000, linger_ms=0) as producer:
            assert producer.send("t", b"x").result().offset == 0


@pytest.mark.parametrize(("brokers", "sync_mode"), [(1, "normal"), (2, "full")])
def test_normal_without_a_journal_syncs_commits_completely_only_with_several_brokers(
    tmp_path: Path, brokers: int, sync_mode: str
) -> None:
    with streamlog.open(tmp_path, brokers=brokers, sync="normal", disk_bytes_max=2**30) as cluster:
        assert {broker.environment.sync_mode for broker in brokers_of(cluster).brokers} == {sync_mode}


def test_normal_without_a_journal_syncs_each_commit_once_a_broker_is_added(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        streamlog.open(tmp_path, sync="normal", disk_bytes_max=2**30) as cluster,
        cluster.producer() as producer,
    ):
        cluster.create_topic("t")
        store, synced = brokers_of(cluster).broker.environment, []
        monkeypatch.setattr(Environment, "sync", lambda environment: synced.append(environment))
        producer.send("t", b"x").result()
        assert store not in synced
        cluster.add_broker()
        synced.clear()
        producer.send("t", b"x").result()
        assert store in synced
