"""A cluster's copy of the descriptions equals a read of their whole topic."""

import random

import pytest

import streamlog
from streamlog.client.services import flow_values
from streamlog.client.services.flow_registry import write_values
from streamlog.client.services.flow_values import current_values
from streamlog.client.services.internals import admin_of
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.testing import Simulation

KEYS = [b"topic:a:1", b"topic:a:2", b"topic:ab:1", b"group:a", b"other"]


def present(values):
    return {key: value for key, value in values.items() if value is not None}


@pytest.mark.parametrize("seed", range(6))
def test_copy_follows_writes_and_compaction(seed):
    rng = random.Random(seed)
    simulation = Simulation(seed)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        model = {b"other": b"0"}
        write_values(cluster, model)
        cluster.topic(FLOW_TOPIC).alter_config(delete_retention_ms=0)
        for step in range(40):
            changes = {key: rng.choice([None, b"%d" % step]) for key in rng.sample(KEYS, rng.randrange(3))}
            write_values(cluster, changes)
            model = present(model | changes)
            for _ in range(rng.choice([0, 0, 2])):  # the second pass removes the tombstones
                simulation.sleep(1)
                admin_of(cluster).compact(FLOW_TOPIC)
            assert present(current_values(cluster)) == model
            of_topic = {key: value for key, value in model.items() if key.startswith(b"topic:a:")}
            assert present(current_values(cluster, b"topic:a")) == of_topic


@pytest.mark.parametrize("later_count", [0, 1, 3])
def test_copy_drops_the_records_lost_in_an_unclean_election(later_count):
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        write_values(cluster, {b"kept": b"1"})
        topic = cluster.topic(FLOW_TOPIC)
        topic.alter_config(unclean_leader_election_enable=True, min_insync_replicas=1)
        leader = topic[0].leader
        cluster.brokers[1 - leader].crash()
        write_values(cluster, {b"lost": b"1"})
        assert b"lost" in current_values(cluster)
        cluster.brokers[leader].crash()
        cluster.brokers[1 - leader].start()
        later = dict.fromkeys(KEYS[:later_count], b"2")
        write_values(cluster, later)
        assert current_values(cluster) == {b"kept": b"1", **later}


def test_declaring_topics_reads_each_description_once(cluster, monkeypatch):
    add = flow_values._Copy.add
    counts = []

    def counting_add(copy, records, high_watermark):
        counts.append(len(records))
        add(copy, records, high_watermark)

    monkeypatch.setattr(flow_values._Copy, "add", counting_add)
    for number in [*range(20)] * 2:
        cluster.declare_topic(f"t{number}", key=str, value=int)
    assert sum(counts) == cluster.topic(FLOW_TOPIC)[0].high_watermark
