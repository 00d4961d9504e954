"""Workers over time: slow handlers, long pauses, deleted input, and what is logged about them."""

import asyncio
import contextvars
import logging
from collections import Counter

import pytest

import streamlog
import streamlog.aio
from streamlog import Streams, connectors
from streamlog.client.groups.pacing import Pacing
from streamlog.config import ConsumerConfig
from streamlog.errors import ConnectorError, NoOffsetForPartitionError
from streamlog.runtime.limited_log import MESSAGES_MAX
from streamlog.testing import Simulation, read_records

DAY_MS = 86_400_000
WAYS = ("run", "process", "sink", "streams", "aio run", "aio process")


def send(cluster, count, partitions=(0, 1), **options):
    with cluster.producer() as producer:
        for partition in partitions:
            for number in range(count):
                producer.send("orders", b"%d" % number, b"k", partition=partition, **options)


def opened(runtime=None, **options):
    cluster = streamlog.open(
        ":memory:workers", sync="off", **({"runtime": runtime} if runtime else {}), **options
    )
    cluster.create_topic("orders", partitions=2)
    cluster.create_topic("out", retention_ms=-1)
    return cluster


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


def run(way, cluster, handler, name="g", **options):
    """Handle the existing records as the group `connect-NAME`. Return the report, or the sink's status."""
    group_id = f"connect-{name}"

    async def run_async():
        async with streamlog.aio.open(":memory:workers", sync="off") as other:
            group = other.consumer_group(group_id, ["orders"])
            if way == "aio run":
                return await group.run(handler, stop_at_end=True, **options)
            return await other.process(group, handler, "out", stop_at_end=True, **options)

    if way.startswith("aio"):
        return asyncio.run(run_async())
    if way == "sink":
        with connectors.Worker(cluster) as worker:
            letters = {"errors_deadletterqueue_topic_name": options["dead_letters"]} if options else {}
            worker.sink(name, len, "orders", transform=lambda record: handler(record) and None, **letters)
            worker.run(stop_at_end=True)
            return worker.status()[0]
    if way == "streams":
        app = Streams(cluster, group_id, **options)
        app.stream("orders").process(handler)
        return app.run(stop_at_end=True)
    group = cluster.consumer_group(group_id, ["orders"])
    if way == "run":
        return group.run(handler, stop_at_end=True, **options)
    return cluster.process(group, handler, "out", stop_at_end=True, **options)


def fail(record):
    raise ValueError("no currency")


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


# -- slow handlers -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", ["run", "process", "sink"])
def test_second_worker_gets_its_share_within_seconds_and_nothing_is_repeated(way):
    simulation, handled, started_ms = Simulation(1), Counter(), {}

    def work(name):
        def handle(record):
            started_ms.setdefault(name, simulation.now_ms)
            simulation.sleep(1)
            handled[record.partition, record.offset] += 1

        if way != "sink":
            return run(way, cluster, handle)
        with connectors.Worker(cluster) as worker:
            worker.sink("g", lambda records: list(map(handle, records)), "orders")
            worker.run(stop_at_end=True)

    with opened(simulation) as cluster:
        send(cluster, 250)
        first = simulation.spawn(lambda: work("first"))
        simulation.sleep(20.5)
        assert sum(cluster.consumer_group("connect-g").offsets().values()) >= 18
        joined_ms = simulation.now_ms
        simulation.spawn(lambda: work("second")).result()
        first.result()
    assert started_ms["second"] - joined_ms < 3_000
    assert len(handled) == 500 and set(handled.values()) == {1}


def test_asyncio_worker_commits_in_the_middle_of_a_poll(cluster):
    send(cluster, 3)
    committed = []

    async def handle(record):
        committed.append(sum(cluster.consumer_group("connect-g").offsets().values()))
        await asyncio.sleep(0.003)

    run("aio run", cluster, handle, auto_commit_interval_ms=1)
    assert committed == list(range(6))


def test_rebalance_does_not_wait_for_a_backoff_and_the_retries_continue_afterwards():
    simulation, attempts_ms = Simulation(1), []

    def handle(record):
        attempts_ms.append(simulation.now_ms)
        raise OSError("down")

    with opened(simulation) as cluster:
        send(cluster, 1, [0])
        task = simulation.spawn(
            lambda: run("run", cluster, handle, retries=1, backoff="10m", on_error="skip")
        )
        simulation.sleep(5)
        with cluster.consumer_group("connect-g", ["out"]).consumer() as other:
            other.poll(1)
            assert other.assignment == {("out", 0)}
        task.result()
    assert len(attempts_ms) == 2 and 600_000 <= attempts_ms[1] - attempts_ms[0] < 601_000


def test_sink_with_a_high_cost_per_call_returns_to_full_batches():
    pacing = Pacing(ConsumerConfig(), 2_000, has_fixed_cost=True)
    for _ in range(25):
        pacing.observe(pacing.size, 3_000_000)
    assert pacing.size == 2_000


# -- long pauses ---------------------------------------------------------------------------------------------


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


# -- gaps ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", WAYS)
def test_deleted_input_is_reported_once(cluster, way, caplog):
    send(cluster, 2, [0])
    assert run(way, cluster, lambda record: None).missed == 0
    send(cluster, 5)
    cluster.topic("orders")[0].delete_records(6)
    cluster.topic("orders")[1].delete_records(5)  # the group has never committed here
    assert run(way, cluster, lambda record: None).missed == 9
    assert run(way, cluster, lambda record: None).missed == 0
    assert sorted(message.split(": ")[1] for message in warnings(caplog)) == [
        "missed 4 records of orders-0",
        "missed 5 records of orders-1",
    ]
    assert len([event for event in cluster.events() if event.kind == "gap"]) == 2


@pytest.mark.parametrize("way", WAYS)
def test_new_group_misses_nothing_of_a_trimmed_topic(cluster, way, caplog):
    send(cluster, 5)
    cluster.topic("orders")[1].delete_records(5)
    assert [run(way, cluster, lambda record: None).missed for _ in range(2)] == [0, 0]
    assert warnings(caplog) == []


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


# -- dead letters --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("existing", [None, {}, {"retention_ms": 30 * DAY_MS}])
def test_letter_of_an_old_record_and_its_copy_survive_retention(cluster, way, existing):
    if existing is not None:
        cluster.create_topic("dead", **existing)
    send(cluster, 1, timestamp=1_000, headers=[("trace", b"7")])
    run(way, cluster, fail, dead_letters="dead")
    cluster.clean()
    assert len(read_records(cluster, "dead")) == 2
    assert cluster.topic("dead").config["retention.ms"] == str(30 * DAY_MS if existing else -1)
    seen = []
    for _ in range(2):  # the copies fail too
        assert connectors.resend(cluster, "dead").topics == {"orders": 2}
        cluster.clean()
        run(way, cluster, lambda record: seen.append(record) or fail(record), dead_letters="dead")
    assert [(record.timestamp, tuple(record.headers)) for record in seen] == [(1_000, (("trace", b"7"),))] * 4


@pytest.mark.parametrize("failing", ["run", "sink", "streams"])
@pytest.mark.parametrize("way", WAYS)
def test_other_groups_skip_a_resent_copy(cluster, failing, way, caplog):
    send(cluster, 2)
    counted, retried = [], []
    run(failing, cluster, fail, "mail", dead_letters="dead")
    run(way, cluster, counted.append, "revenue")
    connectors.resend(cluster, "dead")
    assert "also read by 'connect-revenue'" in warnings(caplog)[-1]
    run(way, cluster, counted.append, "revenue")
    run(failing, cluster, retried.append, "mail")
    assert (len(counted), len(retried)) == (4, 4)
    assert not any(cluster.consumer_group("connect-revenue").lag().values())


def test_table_of_another_application_ignores_a_copy_also_when_it_is_restored(cluster):
    send(cluster, 1, [0])
    run("run", cluster, fail, dead_letters="dead")
    send(cluster, 3, [0])
    connectors.resend(cluster, "dead")
    for _ in range(2):
        app = Streams(cluster, "prices")
        app.table("orders", store="latest")
        app.run(stop_at_end=True)
        assert app.store("latest")[b"k"] == b"2"


def test_copy_that_is_forwarded_to_another_topic_is_not_skipped_there(cluster):
    send(cluster, 1, [0])
    run("run", cluster, fail, dead_letters="dead")
    connectors.resend(cluster, "dead")
    with cluster.producer() as producer:
        producer.send("out", b"", headers=read_records(cluster, "orders")[-1].headers)
    seen = []
    cluster.consumer_group("other", ["out"]).run(seen.append, stop_at_end=True)
    assert len(seen) == 1


def test_no_group_skips_a_copy_that_compaction_may_leave_as_the_only_record(cluster, caplog):
    cluster.topic("orders").alter_config({"cleanup.policy": "compact"})
    send(cluster, 1, [0])
    seen = []
    run("run", cluster, fail, dead_letters="dead")
    run("run", cluster, seen.append, "other")
    connectors.resend(cluster, "dead")
    assert "All of them receive the resent records" in warnings(caplog)[-1]
    run("run", cluster, seen.append, "other")
    assert len(seen) == 2


def test_resend_remembers_its_progress_after_its_offsets_have_expired(cluster):
    send(cluster, 2)
    run("run", cluster, fail, dead_letters="dead")
    assert connectors.resend(cluster, "dead").topics == {"orders": 4}
    cluster.consumer_group("resend-dead").delete()
    assert connectors.resend(cluster, "dead").topics == {}
    assert list(connectors.pending_letters(cluster, "dead")) == []


# -- logging and context -------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", WAYS)
def test_failures_are_logged_up_to_a_limit_and_then_counted(cluster, way, caplog):
    send(cluster, 50)
    run(way, cluster, fail, dead_letters="dead")
    *first, summary = warnings(caplog)
    assert len(first) == MESSAGES_MAX and all("ValueError: no currency" in message for message in first)
    assert "in the last minute: 100," in summary


def test_retries_are_logged(cluster, caplog):
    send(cluster, 1, [1])
    run("run", cluster, fail, retries=1, backoff=0, on_error="skip")
    assert warnings(caplog) == [
        "group 'connect-g': record 0 of orders-1 failed and will be retried in 0 s: ValueError: no currency",
        "group 'connect-g': record 0 of orders-1 failed and was skipped: ValueError: no currency",
    ]


@pytest.mark.parametrize("way", WAYS)
def test_handler_sees_the_context_variables_of_the_caller(cluster, way):
    tenant, seen = contextvars.ContextVar("tenant", default=None), []
    tenant.set("acme")
    send(cluster, 1)
    run(way, cluster, lambda record: seen.append(tenant.get()))
    assert seen == ["acme", "acme"]


@pytest.mark.parametrize("way", ["run", "process"])
def test_stop_iteration_from_a_handler_is_raised_unchanged(cluster, way):
    send(cluster, 1)
    with pytest.raises(StopIteration):
        run(way, cluster, lambda record: next(iter(())), retries=1, backoff=0)
