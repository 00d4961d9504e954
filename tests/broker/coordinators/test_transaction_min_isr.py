"""`transaction.state.log.min.isr` with streamlog's own clients. `tests/laws/faults` compares it with Kafka."""

import pytest

import streamlog
from streamlog.errors import CoordinatorNotAvailableError
from streamlog.testing import Simulation


def transact(cluster, value):
    with cluster.producer(transactional_id="bank", max_block_ms=2000) as producer, producer.transaction():
        for partition in range(2):
            producer.send("ledger", value, partition=partition)


def committed(cluster):
    return [record.value for record in cluster.topic("ledger").read()]


def leave_one_broker(cluster):
    for broker in list(cluster.brokers)[1:]:
        broker.stop()


@pytest.mark.parametrize("brokers", [2, 3])
@pytest.mark.parametrize("advice", ["start", "option"])
def test_one_broker_left_rejects_transactions_until_the_advice_is_followed(tmp_path, brokers, advice):
    with streamlog.open(tmp_path, brokers=brokers, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("ledger", partitions=2, replication_factor=brokers)
        transact(cluster, b"a")
        leave_one_broker(cluster)
        with pytest.raises(
            CoordinatorNotAvailableError, match=r"start another broker.*transaction_state_log_min_isr"
        ):
            transact(cluster, b"x")
        if advice == "start":
            cluster.brokers[1].start()
            transact(cluster, b"b")
            assert sorted(committed(cluster)) == [b"a", b"a", b"b", b"b"]
            return
    with streamlog.open(
        tmp_path, sync="off", runtime=Simulation(2), transaction_state_log_min_isr=1
    ) as cluster:
        leave_one_broker(cluster)
        transact(cluster, b"b")
        assert sorted(committed(cluster)) == [b"a", b"a", b"b", b"b"]


@pytest.mark.parametrize("brokers", [1, 2])
def test_minimum_is_capped_at_the_number_of_replicas(brokers):
    with streamlog.open(
        ":memory:", brokers=brokers, runtime=Simulation(1), transaction_state_log_min_isr=3
    ) as cluster:
        cluster.create_topic("ledger", partitions=2)
        cluster.brokers[0].stop()
        cluster.brokers[0].start()
        transact(cluster, b"a")
        assert committed(cluster) == [b"a", b"a"]


def test_process_waits_for_a_second_broker_and_repeats_nothing():
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        source = cluster.declare_topic("source", value=int, partitions=2, replication_factor=3)
        copy = cluster.declare_topic("copy", value=int, partitions=2, replication_factor=3)

        group = cluster.consumer_group("copier", [source])

        def run():
            cluster.process(group, lambda record: record.value, to=copy, stop_at_end=True)

        source.write(1)
        run()
        leave_one_broker(cluster)
        source.write(2)
        task = simulation.spawn(run)
        simulation.sleep(10)
        assert [record.value for record in copy.read()] == [1]
        cluster.brokers[1].start()
        assert task.join(60_000)
        assert sorted(record.value for record in copy.read()) == [1, 2]
