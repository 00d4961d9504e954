"""Partitions that an earlier release left without a leader get one, and keep their records."""

import pytest

from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.core.cluster.reassignment import FLOW_OPTIONS
from tests.promises.archives import archives, extract, open_after
from tests.promises.offline_partitions import TOPICS


@pytest.mark.parametrize("is_enabled", [True, False])
@pytest.mark.parametrize("archive", archives("offline-partitions"), ids=lambda path: path.parent.name)
def test_partitions_accept_writes_again(archive, is_enabled, tmp_path, monkeypatch):
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1, sync="off", eligible_leader_replicas=is_enabled) as cluster:
        for name in TOPICS:
            topic = cluster.declare_topic(name, value=int)
            for partition in range(2):
                topic.write(2, partition=partition)
            assert sorted(record.value for record in topic.read()) == [0, 1, 2, 2]
        assert FLOW_OPTIONS.items() <= cluster.topic(FLOW_TOPIC).config_overrides.items()
