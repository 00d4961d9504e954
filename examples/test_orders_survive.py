"""Test that an order service survives a broker crash. Run with `pytest examples/test_orders_survive.py`."""

import pytest

import streamlog
from streamlog.testing import Simulation


def simulate_shop(seed: int) -> tuple[list[int], list[int], int, int]:
    """Send 100 orders across a leader crash. Return acknowledged and billed orders, epoch and digest."""
    simulation = Simulation(seed)
    acknowledged, billed = [], []
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        orders = cluster.declare_topic("orders", value=int, replication_factor=3, min_insync_replicas=2)

        def send_orders() -> None:
            with cluster.producer(acks="all") as producer:
                for number in range(100):
                    producer.send(orders, number).result(timeout=30)
                    acknowledged.append(number)
                    simulation.sleep(0.01)

        sender = simulation.spawn(send_orders)
        simulation.sleep(0.3)
        leader = cluster.brokers[orders[0].leader]
        leader.crash()
        simulation.sleep(0.3)
        leader.start()
        sender.result()
        with cluster.consumer_group("billing", [orders]).consumer(stop_at_end=True) as consumer:
            billed += [record.value for record in consumer]
        return acknowledged, billed, orders[0].leader_epoch, simulation.digest


@pytest.mark.parametrize("seed", [1, 2])
def test_leader_crash_loses_no_acknowledged_order(seed: int) -> None:
    acknowledged, billed, leader_epoch, digest = simulate_shop(seed)
    assert billed == acknowledged and len(billed) == 100 and leader_epoch > 0
    assert simulate_shop(seed)[-1] == digest, "the same seed must reproduce the same run"
