"""Replacing a subscription pattern while the cluster's topics stay the same."""

import re

from streamlog import Cluster, TopicPartition
from tests.support.waiting import until


def test_new_pattern_replaces_the_previous_one(cluster: Cluster) -> None:
    for name in ("aa", "bb"):
        cluster.create_topic(name)
    with cluster.consumer(group_id="g") as consumer:
        for name in ("aa", "bb", "aa"):
            consumer.subscribe(re.compile(name))
            assert consumer.subscription == {name}
            wanted = {TopicPartition(name, 0)}
            until(lambda wanted=wanted: consumer.poll(0) == [] and consumer.assignment == wanted)
