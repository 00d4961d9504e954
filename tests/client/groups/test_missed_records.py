"""Records that are deleted before a group reads them, and offsets that expire or are reset."""

import pytest

import streamlog
import streamlog.aio
from streamlog import connectors
from streamlog.errors import ConnectorError, NoOffsetForPartitionError
from streamlog.testing import Simulation
from tests.client.groups.runners import DAY_MS, WAYS, delete_orders, opened, put, run, send, warnings


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


def test_records_from_before_a_group_existed_are_not_missed(cluster):
    send(cluster, 5)
    delete_orders(cluster)
    send(cluster, 2)
    group = cluster.consumer_group("g", ["orders"])
    group.run(lambda record: group.stop())
    report = group.run(lambda record: None, stop_at_end=True)
    assert (report.records, report.missed) == (3, 0)


def test_lag_of_a_stopped_group_includes_a_topic_that_was_empty(cluster):
    send(cluster, 1)
    cluster.consumer_group("g", ["orders", "out"]).run(lambda record: None, stop_at_end=True)
    cluster.producer().send("out", b"1").result()
    assert cluster.consumer_group("g").lag() == {("orders", 0): 0, ("orders", 1): 0, ("out", 0): 1}


class Positioned:
    def __init__(self):
        self.offsets, self.stored = [], {}

    def positions(self):
        return self.stored

    def write(self, records, positions):
        self.offsets += [record.offset for record in records]
        self.stored |= positions

    def run(self, cluster):
        with connectors.Worker(cluster) as worker:
            worker.sink("s", self, ["orders"])
            worker.run(stop_at_end=True)
            return worker.status()[0].missed


def test_sink_that_stores_positions_follows_a_reset_once(cluster):
    send(cluster, 2)
    sink = Positioned()
    sink.run(cluster)
    cluster.consumer_group("connect-s").reset_offsets(1)
    for _ in range(2):
        sink.run(cluster)
    assert sorted(sink.offsets) == [0, 0, 1, 1, 1, 1]


def test_sink_that_stores_positions_reports_a_gap_once(cluster):
    send(cluster, 1)
    sink = Positioned()
    sink.run(cluster)
    send(cluster, 2)
    delete_orders(cluster)
    assert [sink.run(cluster), sink.run(cluster)] == [4, 0]


def test_expiry_is_noticed_after_the_option_was_removed(tmp_path):
    def copy(cluster):
        cluster.process(
            cluster.consumer_group("g", ["in"]), lambda record: record.value, "out", stop_at_end=True
        )

    simulation = Simulation(1)
    with streamlog.open(tmp_path, runtime=simulation, offsets_retention_minutes=60) as cluster:
        cluster.create_topic("in", 2), cluster.create_topic("out")
        put(cluster, "in", b"1")
        copy(cluster)
        simulation.jump_wall_clock(86_400_000)
        cluster.clean()
    with streamlog.open(tmp_path, runtime=Simulation(1)) as cluster, pytest.raises(NoOffsetForPartitionError):
        copy(cluster)


def test_records_deleted_before_the_first_retry_of_a_sink_are_missed(cluster):
    class Sink:
        def __init__(self):
            self.stored, self.count, self.is_down = {}, 0, True

        def positions(self):
            return self.stored

        def write(self, records, positions):
            if self.is_down:
                self.is_down = False
                cluster.topic("orders")[1].delete_records(3)
                raise ConnectionError
            self.count += len(records)
            self.stored.update(positions)

    for _ in range(5):
        put(cluster, "orders", b"x")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", sink := Sink(), "orders")
        worker.run(stop_at_end=True)
        assert (sink.count, worker.status()[0].missed) == (2, 3)


def pause(simulation, days):
    simulation.jump_wall_clock(days * DAY_MS)
    simulation.sleep(3)


@pytest.mark.parametrize("way", ["run", "process", "sink", "streams"])
def test_offsets_outlive_a_pause(way):
    simulation, seen = Simulation(1), []
    with opened(simulation, offsets_retention_check_interval_ms=1_000, log_retention_ms=-1) as cluster:
        send(cluster, 3)
        run(way, cluster, seen.append)
        pause(simulation, 400)
        run(way, cluster, seen.append)
    assert len(seen) == 6


@pytest.mark.parametrize("way", ["process", "sink"])
@pytest.mark.parametrize("remedy", ["reset", "delete", "recreate"])
def test_run_refuses_to_start_again_after_its_offsets_have_expired(way, remedy):
    simulation, seen = Simulation(1), []
    options = {"offsets_retention_minutes": 10_080, "offsets_retention_check_interval_ms": 1_000}
    with opened(simulation, log_retention_ms=-1, **options) as cluster:
        send(cluster, 3)
        run(way, cluster, seen.append)
        pause(simulation, 8)
        group = cluster.consumer_group("connect-g", ["orders"])
        assert group.offsets() == {}
        with pytest.raises((NoOffsetForPartitionError, ConnectorError), match="up to offset 3 or later"):
            run(way, cluster, seen.append)
        assert len(seen) == 6
        if remedy == "reset":
            group.reset_offsets(3)
        elif remedy == "delete":
            group.reset_offsets(0)
            group.delete()
        else:
            cluster.delete_topic("orders")
            cluster.create_topic("orders", partitions=2)
        send(cluster, 1)
        run(way, cluster, seen.append)
    assert len(seen) == (14 if remedy == "delete" else 8)


@pytest.mark.parametrize("way", WAYS)
def test_deleted_input_is_reported_once(cluster, way, caplog):
    send(cluster, 2, [0])
    assert run(way, cluster, lambda record: None).missed == 0
    send(cluster, 5)
    cluster.topic("orders")[0].delete_records(6)
    cluster.topic("orders")[1].delete_records(5)  # the group has never committed here
    assert run(way, cluster, lambda record: None).missed == 9
    assert run(way, cluster, lambda record: None).missed == 0
    first, total = (message.split(": ")[1] for message in warnings(caplog))
    assert first in ("missed 4 records of orders-0", "missed 5 records of orders-1")
    assert total == "this warning has affected 9 records in total [records-missed]"
    assert len([event for event in cluster.events() if event.kind == "gap"]) == 2


@pytest.mark.parametrize("way", WAYS)
def test_new_group_misses_nothing_of_a_trimmed_topic(cluster, way, caplog):
    send(cluster, 5)
    cluster.topic("orders")[1].delete_records(5)
    assert [run(way, cluster, lambda record: None).missed for _ in range(2)] == [0, 0]
    names = [message.split()[-1] for message in warnings(caplog)]
    assert names == (["[sink-starts-late]"] if way == "sink" else [])


@pytest.mark.parametrize(("policy", "missed"), [("earliest", 3), ("latest", 4)])
def test_plain_consumer_logs_and_counts_a_gap(cluster, policy, missed, caplog):
    send(cluster, 5)
    cluster.topic("orders")[1].delete_records(4)
    with cluster.consumer(auto_offset_reset=policy) as consumer:
        consumer.assign([("orders", 1)])
        consumer.seek(("orders", 1), 1)
        consumer.poll(0)
        totals = [values.get("records-missed-total") for values in cluster.metrics().values()]
    assert list(filter(None, totals)) == [missed]
    assert f"missed {missed} records of orders-1" in warnings(caplog)[0]


def test_lag_reset_and_metrics_of_a_stopped_group_cover_partitions_without_a_commit(cluster):
    send(cluster, 10)
    group = cluster.consumer_group("g")
    group.reset_offsets({("orders", 0): 2})
    cluster.topic("orders")[0].delete_records(5)
    assert group.lag() == {("orders", 0): 5, ("orders", 1): 10}
    name = "kafka.coordinator.group:type=ConsumerLag,group=g,topic=orders,partition="
    assert [dict(cluster.metrics()[f"{name}{number}"]) for number in range(2)] == [
        {"lag": 5, "missed": 3},
        {"lag": 10, "missed": 0},
    ]
    assert group.reset_offsets("latest") == {("orders", 0): 10, ("orders", 1): 10}
