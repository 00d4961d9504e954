"""The broker and network failures of a history check."""

import time
from functools import partial

from streamlog.errors import UnknownTopicOrPartitionError
from tests.acceptance.history.events import Fault
from tests.acceptance.history.workload import MIXED, PLAIN, PLAIN_TOPIC

SINGLE_BROKER_FAULTS = ("crash", "stop", "pause", "disk")
SAFE_FAULTS = (*SINGLE_BROKER_FAULTS, "partition", "drop", "delay", "elect")
ALL_FAULTS = (*SAFE_FAULTS, "power", "move")
"""`power` may legitimately lose records if the process is starved between its check of the ISR and the crash."""


def inject_fault(cluster, record, names, rng):
    """Wait a random time, apply one of the named faults to a random broker, and end it after another random time."""
    time.sleep(rng.random() * 1.2)
    name = rng.choice(names)
    broker, *others = rng.sample(list(cluster.brokers), len(cluster.brokers))
    if name == "power" and not _is_fully_replicated(cluster):
        return
    network = cluster.network if others else None  # using it would turn off the single-broker fast paths
    begin, end = {
        "crash": (broker.crash, broker.start),
        "power": (partial(broker.crash, lose_unsynced=True), broker.start),
        "stop": (broker.stop, broker.start),
        "pause": (broker.pause, broker.resume),
        "disk": (broker.fill_disk, partial(broker.fill_disk, False)),
        "partition": (
            lambda: network.partition({broker.id}, {other.id for other in others}),
            lambda: network.heal(),
        ),
        "drop": (lambda: network.drop(broker.id, others[0].id, 0.3), lambda: network.heal()),
        "delay": (lambda: network.delay(broker.id, others[0].id, ms=40), lambda: network.heal()),
        "elect": (partial(cluster.elect_leaders, PLAIN_TOPIC), lambda: None),
        "move": (partial(_move_replicas, cluster, rng), lambda: None),
    }[name]
    record(Fault(name, broker.id))
    begin()
    time.sleep(rng.choice([0.01, 0.2, 1.2]))
    end()


def _is_fully_replicated(cluster):
    for name in (*cluster.topics, "__consumer_offsets", "__transaction_state"):
        try:
            if any(len(partition.isr) < 3 for partition in cluster.topic(name)):
                return False
        except UnknownTopicOrPartitionError:
            continue  # an internal topic that has not been needed yet
    return True


def _move_replicas(cluster, rng):
    if len(cluster.brokers) < 4:
        cluster.add_broker()
    topic, partition = rng.choice(PLAIN + MIXED)
    cluster.reassign(topic, {partition: rng.sample(range(4), 3)})
