"""A reassigned replica whose deletion was interrupted by a crash does not return with records missing."""

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions import deletion
from tests.integration.replicas import assert_alike
from tests.support.waiting import until

RECORDS = 12


def test_partially_deleted_log_is_not_reused(monkeypatch: pytest.MonkeyPatch) -> None:
    with streamlog.open(":memory:", brokers=3) as cluster:
        topic = cluster.create_topic("t", replication_factor=2)
        with cluster.producer(linger_ms=0) as producer:
            for number in range(RECORDS):
                producer.send("t", b"%d" % number).result()
        stays, leaves = topic[0].replicas
        [other] = {0, 1, 2} - {stays, leaves}

        monkeypatch.setattr(deletion, "SLICE_BATCHES", 2)
        monkeypatch.setattr(deletion, "SLICE_PAUSE_MS", 3_600_000)  # the broker crashes after the first slice
        cluster.reassign("t", {0: [stays, other]})
        deletions = brokers_of(cluster).brokers[leaves].deletions
        until(lambda: deletions.doomed and deletions.next_slice_ms > 0, lambda: f"{deletions}")
        cluster.brokers[leaves].crash()
        monkeypatch.undo()

        cluster.brokers[leaves].start()
        cluster.reassign("t", {0: [stays, leaves]})
        assert_alike(cluster, "t")
        cluster.brokers[stays].crash()
        assert [record.value for record in topic[0].read()] == [b"%d" % number for number in range(RECORDS)]
