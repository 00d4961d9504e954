"""Tests for reading the store partitions that another instance of the application owns."""

import random
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest

import streamlog
from streamlog import Streams, session, sliding, sum_, tumbling
from streamlog.errors import ClosedError, TopologyChangedError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.streams.running.main_loop import opened
from streamlog.streams.running.replicas import Replicas
from streamlog.streams.running.run_state import give_back
from streamlog.streams.tasks.checkpoint import Checkpoints
from tests.support.waiting import until

KEYS = [f"k{number}" for number in range(12)]
STORES = ("n", "tumbling", "session", "sliding", "rows", "last")


@pytest.fixture(autouse=True)
def topics(cluster):
    for topic in ("in", "rows"):
        cluster.create_topic(topic, partitions=4, cleanup_policy="compact" if topic == "rows" else "delete")
    cluster.topic("in").alter_config(retention_ms=-1)


def counting(cluster, **options):
    app = Streams(cluster, "app", **options)
    app.stream("in", key="str", value="json").group_by_key().count("n")
    return app


def remember(record, state):
    state[record.key] = record.value or None


def with_all_stores(cluster, **options):
    app = counting(cluster, **options)
    numbers = app.stream("in", key="str", value="json")
    for windows in (tumbling, session, sliding):
        numbers.group_by_key().window(windows("10s")).count(windows.__name__)
    numbers.process(remember, store="last")
    app.table("rows", key="str", value="json")
    return app


def send(cluster, keys, value=1, topic="in", timestamp=None):
    with cluster.producer(key_serializer="str") as producer:
        for key in keys:
            producer.send(topic, None if value is None else b"%d" % value, key=key, timestamp=timestamp)


def contents(app):
    return {name: (len(app.store(name)), list(app.store(name).items())) for name in STORES}


def test_stopped_and_never_started_instances_follow_the_running_one(cluster):
    rng, counts, rows = random.Random(1), Counter(), {}
    stopped, idle = with_all_stores(cluster), with_all_stores(cluster)
    for number in range(4):
        keys, value = rng.sample(KEYS, 8), number % 3
        send(cluster, keys, value, timestamp=number * 7_000)
        send(cluster, keys, value or None, "rows")
        counts.update(keys)
        rows |= dict.fromkeys(keys, value)
        running = stopped if number == 0 else with_all_stores(cluster)
        running.run(stop_at_end=True)
        for app in (stopped, idle):
            assert app.store("n") == counts
            assert app.store("rows") == app.store("last") == {key: one for key, one in rows.items() if one}
            assert contents(app) == contents(running)
            assert sum(window.value for window in app.store("tumbling").windows(keys[0])) == counts[keys[0]]


def test_replicas_of_a_disk_store_are_on_disk(cluster):
    cluster.delete_topic("in")
    cluster.create_topic("in")  # one partition, because opening and closing each store syncs its files
    reader = counting(cluster, store="disk")
    for count in (1, 2):
        send(cluster, KEYS)
        counting(cluster).run(stop_at_end=True)
        assert reader.store("n") == dict.fromkeys(KEYS, count)
    assert reader.store("n")._read(lambda stores: [store.disk is not None for store in stores]) == [True]


@pytest.mark.parametrize("windows", [tumbling, session, sliding])
def test_replica_keeps_the_windows_that_a_watermark_holds_open(cluster, windows):
    def build():
        app = Streams(cluster, "app", idle_timeout="1h")
        app.stream("in", value="str").group_by(str).window(windows("1s", keep="10s")).count("n")
        return app

    with cluster.producer() as producer:
        for partition, timestamp in [(0, 0), (1, 0), (2, 0), (3, 0), (0, 1_000_000)]:
            producer.send("in", b"ann", partition=partition, timestamp=timestamp)
    owner = build()
    owner.run(stop_at_end=True)
    assert owner.store("n").windows("ann")[0].value == 4
    assert build().store("n") == owner.store("n")


def test_single_process_builds_no_replicas(cluster, monkeypatch):
    monkeypatch.setattr(Replicas, "_catch_up", lambda *_: pytest.fail("a replica was built"))
    send(cluster, KEYS)
    send(cluster, KEYS, topic="rows")
    app = with_all_stores(cluster)
    app.run(stop_at_end=True)
    expected = contents(app)
    monkeypatch.setattr(Replicas, "update", lambda *_: pytest.fail("the brokers were queried"))
    with opened(app.program) as engine:
        until(lambda: engine.step(0.01) is not None and engine.readable)
        assert contents(app) == expected


def test_table_replica_stops_at_the_committed_offset(cluster):
    send(cluster, ["k1"], 1, "rows")
    with_all_stores(cluster).run(stop_at_end=True)
    send(cluster, ["k1"], 2, "rows")
    reader = with_all_stores(cluster)
    assert reader.store("rows") == {"k1": 1}
    with_all_stores(cluster).run(stop_at_end=True)
    assert reader.store("rows") == {"k1": 2}


def test_open_and_aborted_transactions_are_invisible_and_do_not_block(cluster):
    send(cluster, ["k1"])
    app = counting(cluster)
    app.run(stop_at_end=True)
    producer = cluster.producer(transactional_id="zombie")
    with producer, pytest.raises(ZeroDivisionError), producer.transaction():
        for _ in range(2):
            producer.send("app-n-changelog", b"99", key=b"k1")
        producer.flush()
        assert app.store("n") == {"k1": 1}
        raise ZeroDivisionError
    assert app.store("n") == {"k1": 1}
    send(cluster, ["k1"])
    counting(cluster).run(stop_at_end=True)
    assert app.store("n") == {"k1": 2}


def test_replicas_notice_a_reset_and_a_changed_store(cluster):
    send(cluster, KEYS)
    app, idle = counting(cluster), counting(cluster)
    app.run(stop_at_end=True)
    assert len(idle.store("n")) == len(KEYS)
    counting(cluster).reset()
    assert app.store("n") == idle.store("n") == {}
    changed = Streams(cluster, "app")
    changed.stream("in", key="str", value="json").group_by_key().aggregate("n", sum_(abs))
    changed.run(stop_at_end=True)
    for reader in (app, idle):
        with pytest.raises(TopologyChangedError):
            reader.store("n").get("k1")


def test_replica_is_rebuilt_only_if_it_has_missed_a_tombstone(monkeypatch):
    clock, created, new_replica = ManualClock(1_000_000), [], Replicas._new_replica
    monkeypatch.setattr(
        Replicas, "_new_replica", lambda self, tp: created.append(tp) or new_replica(self, tp)
    )
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        cluster.create_topic("rows", cleanup_policy="compact", delete_retention_ms=1_000)
        cluster.consumer_group("app", ["rows"]).reset_offsets("earliest")  # as if it had run
        app = Streams(cluster, "app")
        app.global_table("rows", key="str", value="json")
        for value in range(3):
            clock.advance(2_000)
            send(cluster, ["k1", "k2"], value, "rows")
            cluster.clean()
            assert app.store("rows") == {"k1": value, "k2": value} and len(created) == 1
        cluster.topic("rows").write(None, key=b"k2")
        send(cluster, ["k1"], 3, "rows")
        for _ in range(2):
            cluster.clean()
            clock.advance(2_000)
        assert app.store("rows") == {"k1": 3} and len(created) == 2


@contextmanager
def two_instances(cluster):
    """Open two engines on one embedded cluster, which the test drives. The first owns all partitions."""
    apps = [counting(cluster, exactly_once=False) for _ in range(2)]  # they would share a transactional ID
    with opened(apps[0].program) as first:
        until(lambda: first.step(0.01) is not None and len(first.readable) == 4)
        give_back(apps[0].program, cluster)
        with opened(apps[1].program) as second:
            yield apps, (first, second)


def step_until(engines, is_done):
    until(lambda: [engine.step(0.001) for engine in engines] and is_done())


def test_each_of_two_instances_reads_all_keys(cluster):
    group = cluster.consumer_group("app", ["in"])
    with two_instances(cluster) as (apps, engines):
        step_until(engines, lambda: all(len(engine.readable) == 2 for engine in engines))
        for count in (1, 2):
            send(cluster, KEYS)
            step_until(engines, lambda: not any(group.lag().values()))
            for app in apps:
                assert app.store("n") == dict.fromkeys(KEYS, count)
                assert [app.store("n")[key] for key in KEYS] == [count] * len(KEYS)
    cluster.close()
    with pytest.raises(ClosedError):
        apps[0].store("n").get("k1")  # it has only half of the partitions


def test_store_is_current_in_the_middle_of_a_rebalance(cluster, monkeypatch):
    """The first instance is held up while it gives up a task, and the second has already continued that."""
    group, seen = cluster.consumer_group("app", ["in"]), []
    with two_instances(cluster) as (apps, engines):

        def process_and_read(*_):
            monkeypatch.undo()
            step_until(engines[1:], lambda: len(engines[1].readable) == 2)
            send(cluster, KEYS)
            moved = [("in", task.partition) for task in engines[1].readable]
            step_until(engines[1:], lambda: not any(group.lag()[tp] for tp in moved))
            seen.extend(dict(app.store("n").items()) for app in apps)

        monkeypatch.setattr(Checkpoints, "save", process_and_read)
        step_until(engines, lambda: seen)
    assert seen[0] == seen[1] != {}


def test_two_instances_over_the_kafka_protocol_read_all_keys(monkeypatch):
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    from streamlog.backends.kafka import consumer

    options, hasty = consumer.consumer_options, {"heartbeat.interval.ms": 50, "fetch.wait.max.ms": 10}
    monkeypatch.setattr(consumer, "consumer_options", lambda config: options(config) | hasty)
    with streamlog.open(":memory:") as served, served.listen() as listener, ExitStack() as stack:
        served.create_topic("in", partitions=2)
        url, group = f"kafka://{listener.bootstrap_servers}", served.consumer_group("app", ["in"])
        first, second = (counting(stack.enter_context(streamlog.connect(url))) for _ in range(2))
        with second:
            with first:
                until(lambda: [len(member.assignment) for member in group.members()] == [1, 1], seconds=60)
                send(served, KEYS)
                until(lambda: not any(group.lag().values()), seconds=60)
                assert counting(served).store("n") == dict.fromkeys(KEYS, 1)
                for app in (first, second):  # an owner applies a batch just after it has committed it
                    until(lambda app=app: app.store("n") == dict.fromkeys(KEYS, 1))
            send(served, KEYS)
            until(lambda: not any(group.lag().values()), seconds=60)
            assert first.store("n") == dict.fromkeys(KEYS, 2)
