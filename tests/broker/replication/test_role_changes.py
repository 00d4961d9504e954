"""Races in changes of roles, epochs and leases, minimized from failures in simulation runs."""

from threading import Thread
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions.maintenance import DropTopic
from streamlog.broker.requests.api import DeleteTopic
from streamlog.errors import NotCoordinatorError, NotLeaderOrFollowerError, UnknownTopicOrPartitionError
from streamlog.record import TopicPartition
from streamlog.storage import log
from streamlog.testing import Simulation
from tests.spec.replicas import replicated


def replica(cluster: Any, broker_id: int, topic: str = "t") -> Any:
    return brokers_of(cluster).peers.running(broker_id).partition(topic, 0)


def send(cluster: Any, count: int, acks: Any = "all", at_once: bool = False) -> None:
    with cluster.producer(acks=acks, linger_ms=50) as producer:
        futures = []
        for number in range(count):
            futures.append(producer.send("t", b"%d" % number))
            if not at_once:
                futures[-1].result(30)
        for future in futures:
            future.result(30)


def test_records_of_a_sole_replica_keep_their_epoch_after_it_is_fenced() -> None:
    simulation = Simulation(3)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=1)
        send(cluster, 3)
        leader = cluster.topic("t")[0].leader
        cluster.brokers[leader].pause()
        simulation.sleep(15)  # the broker is fenced, so there is no leader
        cluster.brokers[leader].resume()
        simulation.sleep(5)
        assert replica(cluster, leader).epochs.entries == ((0, 0), (2, 3))


def test_empty_epoch_is_dropped_when_the_log_continues_with_an_older_epoch() -> None:
    """The next leader has more records of an older epoch than the broker that led without writing."""
    from streamlog.broker.requests.replica_requests import AppendAsFollower, CopiedPart, FetchPosition
    from streamlog.storage import log

    simulation = Simulation(4)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        send(cluster, 2)
        partition = cluster.topic("t")[0]
        first = partition.leader
        cluster.network.partition({first}, {1 - first, "metadata"})
        send(cluster, 2, acks=1)  # written only to the isolated leader, in epoch 0
        simulation.sleep(15)
        assert partition.leader == 1 - first
        source, follower = brokers_of(cluster).peers.running(first), replica(cluster, 1 - first)
        assert follower.epochs.entries == ((0, 0), (1, 2))
        with source.environment.snapshot() as snapshot:
            batches = log.read(snapshot, follower.log_id, 2, 4, 1 << 20)
        # Simulate losing the leadership again, in epoch 2, to the broker that has those records.
        follower.leadership = None
        follower.take_role(first, 2, False, False)
        position = FetchPosition(1 - first, -1, "t", 0, follower.topic_id, 2, 0, 2, 0)
        brokers_of(cluster).peers.running(1 - first).call(
            AppendAsFollower([CopiedPart(follower, position, batches, 2, 0)])
        )
        assert follower.epochs.entries == ((0, 0),)
        assert follower.state.log_end_offset == 4


def test_reader_waits_for_a_slow_truncation() -> None:
    """The simulation runs one thread at a time, so a busy-waiting reader would never let the turn finish."""
    simulation = Simulation(6)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        send(cluster, 4)
        partition = cluster.topic("t")[0]
        broker = brokers_of(cluster).peers.running(partition.leader)
        hosted = broker.partition("t", 0)
        hosted.is_cutting = True

        def cut_ends() -> None:
            simulation.sleep(0.5)
            hosted.is_cutting = False

        simulation.spawn(cut_ends)
        assert len(partition.read()) == 4
        assert simulation.now_ms >= 500


def test_proposal_is_not_resent_if_it_is_answered_in_the_same_turn() -> None:
    from streamlog.broker.turns.turn import Turn

    simulation = Simulation(7)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        send(cluster, 1)
        broker = brokers_of(cluster).peers.running(cluster.topic("t")[0].leader)
        replication, partition = broker.replication, broker.partition("t", 0)
        simulation.sleep(1)
        sets = replication.isr_proposals
        sets.proposals[partition] = (0, 0)
        sets.next_check_ms = 0
        turn = Turn(simulation.now_ms, 0)
        sets.on_tick(turn)
        sets.proposals.clear()
        for effect in turn.effects * 2:  # effects may be run twice
            effect()
        assert not sets.proposals


def test_sole_replica_rejects_records_in_the_turn_that_ends_its_leadership() -> None:
    from streamlog.broker.requests.api import Produce
    from streamlog.broker.requests.replica_requests import Reconcile
    from streamlog.broker.turns.turn import Pending
    from streamlog.errors import NotLeaderOrFollowerError
    from streamlog.storage import log

    simulation = Simulation(8)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=1)
        send(cluster, 1)
        leader = cluster.topic("t")[0].leader
        broker, hosted = brokers_of(cluster).peers.running(leader), replica(cluster, leader)
        with broker.environment.snapshot() as snapshot:
            batches = log.read(snapshot, hosted.log_id, 0, 1, 1 << 20)
        cluster.brokers[leader].pause()
        simulation.sleep(15)
        assert cluster.topic("t")[0].leader is None
        produce = Pending(Produce([("t", 0, batches[0])], 1))
        broker.replication.mark([("t", 0)], 0)
        broker.force_enqueue(Reconcile())
        broker.put(produce)
        broker.paused = False
        broker.advance()
        assert isinstance(produce.reply[0].error, NotLeaderOrFollowerError)
        assert hosted.state.log_end_offset == 1


def test_produce_waiting_for_followers_fails_immediately_when_the_topic_is_deleted() -> None:
    """The topic is looked up after its deletion is committed but before the broker receives DropTopic."""
    with replicated() as replicas:
        replicas.cluster.network.drop(0, 1)
        pending = replicas.post(b"a")
        replicas.sleep(0.1)
        assert not pending.done
        leader = replicas.broker(0)
        image = brokers_of(replicas.cluster).ask_controller(DeleteTopic("t"))
        with pytest.raises(UnknownTopicOrPartitionError):
            leader.partition("t", 0)
        leader.call(DropTopic(image))
        assert isinstance(replicas.outcome(pending).error, NotLeaderOrFollowerError)


def test_paused_sole_replica_updates_its_role_before_deciding_group_requests() -> None:
    """The queued request is older than the notification that the partition has no leader."""
    simulation = Simulation(3)
    with streamlog.open(
        ":memory:", sync="off", runtime=simulation, offsets_topic_num_partitions=1
    ) as cluster:
        cluster.create_topic("t")
        with cluster.consumer(group_id="g", enable_auto_commit=False) as consumer:
            consumer.commit({("t", 0): 1})
            cluster.add_broker()
            offsets = brokers_of(cluster).brokers[0].partitions["__consumer_offsets", 0]
            written: list[tuple[int, int]] = []
            publish = type(offsets).publish
            cluster.brokers[0].pause()
            commit = simulation.spawn(lambda: consumer.commit({("t", 0): 2}, timeout=60))
            simulation.sleep(15)
            assert cluster.topic("__consumer_offsets")[0].leader is None

            def noting(self: Any, state: Any) -> None:
                if self is offsets and state.log_end_offset > self.state.log_end_offset:
                    written.append((self.leader_id, state.leader_epoch))
                publish(self, state)

            with pytest.MonkeyPatch.context() as patching:
                patching.setattr(type(offsets), "publish", noting)
                cluster.brokers[0].resume()
                commit.result()
            leads = cluster.topic("__consumer_offsets")[0]
            assert leads.leader == 0 and written == [(0, 2)], "as the leader it became, not as that of before"
            assert consumer.committed(("t", 0)) == 2


def test_broker_does_not_spin_when_a_full_disk_blocks_a_role_change() -> None:
    """A transaction times out just after its coordinator's role changed, while nothing can be written."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t")
        producer = cluster.producer(transactional_id="p", transaction_timeout_ms=4_000)
        producer.transaction().__enter__()
        producer.send("t", b"open")
        producer.flush()
        cluster.brokers[0].fill_disk()
        cluster.add_broker()  # the new broker is assigned replicas of the internal topics
        switches = simulation.switches
        simulation.sleep(10)
        assert simulation.switches - switches < 2_000
        cluster.brokers[0].fill_disk(False)
        simulation.sleep(5)
        with cluster.consumer(isolation_level="read_committed") as reader:
            assert reader.end_offsets([("t", 0)]) == {TopicPartition("t", 0): 2}, (
                "its marker follows the record"
            )


def coordinated(cluster: Any) -> tuple[Any, dict[str, Any]]:
    """Commit an offset and register a transactional ID; return the coordinators and their partitions."""
    cluster.create_topic("t")
    with cluster.consumer(group_id="g", enable_auto_commit=False) as consumer:
        consumer.commit({("t", 0): 1})
    cluster.producer(transactional_id="x").close()
    broker = brokers_of(cluster).broker
    places = {name: broker.partition(name, 0) for name in ("__consumer_offsets", "__transaction_state")}
    return broker.coordinators, places


@pytest.mark.parametrize("topic", ["__consumer_offsets", "__transaction_state"])
def test_shard_is_discarded_if_leadership_is_lost_while_it_loads(
    topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the stale shard would be used when the leadership returns, ignoring writes in between."""
    options = {"offsets_topic_num_partitions": 1, "transaction_state_log_num_partitions": 1}
    with streamlog.open(":memory:", sync="off", **options) as cluster:
        coordinators, places = coordinated(cluster)
        partition = places[topic]
        coordinators.unload(partition)
        read, others = log.read, []

        def leadership_goes(*given: Any) -> Any:
            if given[1] == partition.log_id and not others:
                partition.serves = False
                others.append(Thread(target=coordinators.unload, args=(partition,)))
                others[0].start()
                others[0].join(0.05)
            return read(*given)

        monkeypatch.setattr(log, "read", leadership_goes)
        groups, transactions = coordinators.groups, coordinators.transactions
        (groups.load if topic == "__consumer_offsets" else transactions.take_over)(partition)
        others[0].join()
        assert not (groups if topic == "__consumer_offsets" else transactions).loaded_count
        partition.serves = True


def test_group_keeps_its_offsets_if_its_coordinator_moves_during_a_lookup(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with streamlog.open(":memory:", sync="off", offsets_topic_num_partitions=1) as cluster:
        coordinators, places = coordinated(cluster)
        groups = coordinators.groups
        partition = places["__consumer_offsets"]
        load = groups.load

        def then_moved(*given: Any) -> Any:
            shard = load(*given)
            groups.unload(partition)
            return shard

        monkeypatch.setattr(groups, "load", then_moved)
        with pytest.raises(NotCoordinatorError):
            groups.committed("g", None)
        monkeypatch.undo()
        assert groups.committed("g", None)[TopicPartition("t", 0)].offset == 1


def test_read_succeeds_as_soon_as_the_new_leader_serves_the_partition() -> None:
    simulation = Simulation(9)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        send(cluster, 4)
        partition = cluster.topic("t")[0]
        hosted = replica(cluster, partition.leader)
        hosted.serves = False

        def hears() -> None:
            simulation.sleep(0.5)
            hosted.serves = True

        simulation.spawn(hears)
        assert len(partition.read()) == 4


def test_partition_takes_its_role_even_if_a_turn_runs_while_it_loads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=Simulation(10)) as cluster:
        cluster.create_topic("t", replication_factor=1)
        send(cluster, 4)
        partition = cluster.topic("t")[0]
        leader = partition.leader
        cluster.brokers[leader].stop()
        cluster.brokers[leader].start()
        broker = brokers_of(cluster).peers.running(leader)
        assert ("t", 0) not in broker.partitions
        on_loaded = broker.replication.on_loaded

        def then_another_turn(*given: Any) -> None:
            on_loaded(*given)
            broker.advance()  # as another thread might

        monkeypatch.setattr(broker.replication, "on_loaded", then_another_turn)
        assert len(partition.read()) == 4


def test_role_change_that_arrives_while_the_previous_one_is_cleared_is_kept() -> None:
    class Marks(dict[tuple[str, int], int]):
        """A dict that simulates another thread adding a mark right after each lookup."""

        def get(self, key: Any, default: Any = None) -> Any:
            found = super().get(key, default)
            self[key] = 12
            return found

        def pop(self, key: Any, *default: Any) -> Any:
            found = super().pop(key, *default)
            self[key] = 12
            return found

    with streamlog.open(":memory:", brokers=2, sync="off", runtime=Simulation(11)) as cluster:
        replication = brokers_of(cluster).peers.running(0).replication
        replication.dirty = Marks({("t", 0): 11})
        replication._clean([(("t", 0), 11)])
        assert dict(replication.dirty) == {("t", 0): 12}
        replication.dirty = {}


def test_broker_cut_off_from_the_metadata_log_does_not_become_controller() -> None:
    simulation = Simulation(12)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.network.partition({1}, {0, 2})
        cluster.brokers[0].crash()
        begun_ms = simulation.now_ms
        cluster.create_topic("t")
        assert simulation.now_ms - begun_ms < 1_000
        assert brokers_of(cluster).metadata.image.controller_id == 2
