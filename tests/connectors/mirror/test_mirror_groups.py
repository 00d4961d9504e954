"""Translation of committed offsets, which never skips records and redelivers few."""

from collections.abc import Iterator

import pytest

import streamlog
from streamlog import Cluster, TopicPartition
from streamlog.connectors.mirror import mirror_copies, mirror_positions
from streamlog.connectors.mirror import mirror_run as mirroring
from streamlog.connectors.mirror.mirror_run import Mirror
from streamlog.errors import ConfigError
from tests.integration.mirrored import READING, fill

TP = TopicPartition("orders", 0)


@pytest.fixture
def other() -> Iterator[Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


def read_from(cluster: Cluster, offset: int) -> list[tuple[int, bytes | None]]:
    with cluster.consumer(**READING) as consumer:
        consumer.assign(TP)
        consumer.seek(TP, offset)
        return [(record.timestamp, record.value) for record in consumer]


def redelivery_counts(run: Mirror, source: Cluster, target: Cluster, start: int = 0) -> list[int]:
    """Return the number of records redelivered for each offset from `start`. Fail if any is skipped."""
    [place] = run.topics["orders"].places
    counts = []
    for offset in range(start, source.topic("orders")[0].log_end_offset + 1):
        expected = read_from(source, offset)
        delivered = read_from(target, run._offsets.translate(place, offset))
        mirrored = [record for record in delivered if record[1] != b"not mirrored"]
        assert mirrored[len(mirrored) - len(expected) :] == expected, offset
        counts.append(len(mirrored) - len(expected))
    return counts


@pytest.fixture
def run(cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mirror]:
    """A mirror that has copied a topic in many transactions, to a target that already had a record."""
    monkeypatch.setattr(mirroring, "RECORDS_MAX", 7)
    monkeypatch.setattr(mirror_positions, "RANGE_OFFSETS", 40)
    fill(cluster, "orders", 150, partitions=1)
    other.create_topic("orders", retention_ms=-1)  # the records have old timestamps
    with Mirror(cluster, other, append=True) as run, other.producer() as producer:
        producer.send("orders", b"not mirrored").result()
        run.begin()
        while not run.at_end:
            run.step()
        yield run


def test_translated_offset_points_to_the_next_record(run: Mirror, cluster: Cluster, other: Cluster) -> None:
    assert set(redelivery_counts(run, cluster, other)) == {0}


def test_other_producers_in_the_target_cause_no_redelivery(
    cluster: Cluster, other: Cluster, run: Mirror
) -> None:
    fill(cluster, "orders", 30, partitions=1)
    run.begin()
    with other.producer() as producer:
        while not run.at_end:
            run.step()
            producer.send("orders", b"not mirrored").result()
    assert max(redelivery_counts(run, cluster, other)) == 0


def test_points_without_runs_cause_bounded_redelivery(
    run: Mirror, cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Aborted records are not copied, so the same record has different offsets on the two sides.
    [place] = run.topics["orders"].places
    source_start = 25
    target_start = run._offsets.translate(place, source_start)
    monkeypatch.setattr(mirror_copies, "_decode_runs", lambda data: [])
    other.topic("orders")[0].delete_records(target_start)
    assert max(redelivery_counts(run, cluster, other, source_start)) <= 40
    cluster.topic("orders")[0].delete_records(source_start)
    assert max(redelivery_counts(run, cluster, other, source_start)) <= 40
    # Enable compaction, with a lag that keeps it from running during the test.
    other.topic("orders").alter_config(
        {"cleanup.policy": "compact,delete", "min.compaction.lag.ms": 10**12, "retention.ms": -1}
    )
    assert 0 < max(redelivery_counts(run, cluster, other, source_start)) <= 40


def test_offsets_move_only_forward_and_only_for_empty_groups(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 50, partitions=1)
    source_group, target_group = (
        cluster.consumer_group("g", ["orders"]),
        other.consumer_group("g", ["orders"]),
    )
    source_group.reset_offsets({TP: 20})
    cluster.consumer_group("h", ["orders"]).reset_offsets({TP: 10})
    [(name, offsets)] = streamlog.mirror(cluster, other, groups="g").groups.items()
    assert (
        name == "g" and target_group.offsets() == offsets and 0 < offsets[TP] <= 20 and other.groups == ["g"]
    )
    source_group.reset_offsets({TP: 5})
    assert streamlog.mirror(cluster, other, groups=["g"]).groups == {}
    source_group.reset_offsets("latest")
    with target_group.consumer() as consumer:
        consumer.poll(1, max_records=1)
        assert streamlog.mirror(cluster, other, groups="g").groups == {}
    assert streamlog.mirror(cluster, other, groups=[]).groups == {}
    assert set(streamlog.mirror(cluster, other).groups) == {"g", "h"}
    assert target_group.lag()[TP] <= 1, "only a transaction marker may remain"
    with pytest.raises(ConfigError, match="groups='x'"):
        streamlog.mirror(cluster, other, groups="x")


def test_group_ahead_of_the_mirror_is_synchronized_again(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 50, partitions=1)
    group = cluster.consumer_group("g", ["orders"])
    group.reset_offsets("latest")
    with Mirror(cluster, other) as run:
        run.begin()
        assert run.copy_offsets() == {"g": {TP: 0}}
        while not run.at_end:
            run.step()
        [offset] = run.copy_offsets()["g"].values()
        assert read_from(other, offset) == [] and offset >= 50


def test_offsets_are_copied_again_after_the_target_topic_is_recreated(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "REFRESH_INTERVAL_MS", 0)
    monkeypatch.setattr(mirroring, "REFRESH_INTERVAL_FACTOR", 0)
    monkeypatch.setattr(mirroring, "BACKOFF_MS", 1)
    fill(cluster, "orders", 50, partitions=1)
    cluster.consumer_group("g", ["orders"]).reset_offsets({TP: 20})
    group = other.consumer_group("g")
    with Mirror(cluster, other, follow=True) as run:
        run.begin()
        run.step()
        run.refresh()
        offsets = group.offsets()
        assert offsets[TP] > 0
        other.delete_topic("orders")
        for _ in range(200):
            run.step(0.01)
            run.refresh()
            if group.offsets() == offsets:
                return
    pytest.fail(f"expected offsets {offsets}, got {group.offsets()}")
