"""Retention and compaction of an input never cost an application rows or records silently."""

import re

import pytest

import streamlog
from streamlog import Streams
from streamlog.config.cluster_config import FROM_KAFKA_CLIENT
from streamlog.errors import ConfigError, TopologyChangedError
from streamlog.streams.running.main_loop import opened
from tests.streams.scenes import KEYS, expire, latest, send, warned, written


def follow(error, call, **names):
    eval(re.search(rf"{call}\([^)]*\)", str(error.value))[0], names)


@pytest.mark.parametrize("is_compacted_later", [False, True])
def test_rows_of_a_table_outlast_a_default_retention(cluster, is_compacted_later):
    def version():
        app = Streams(cluster, "shop")
        users = app.table("users", key="str", value="json")
        app.stream("orders", key="str", value="json").join(users, lambda _, user: [user]).to("out")
        return app

    topic = cluster.create_topic("users", 2, config={FROM_KAFKA_CLIENT: "true"})
    send(cluster, "users", [(key, key) for key in KEYS]), send(cluster, "orders", [])
    version().run(stop_at_end=True)
    expire(cluster, "users")
    if is_compacted_later:
        topic.alter_config(cleanup_policy="compact")
    assert version().store("users") == {key: key for key in KEYS}
    send(cluster, "orders", [(key, 1) for key in KEYS]), version().run(stop_at_end=True)
    assert latest(cluster, "out") == {key: [key] for key in KEYS} and not warned()


@pytest.mark.parametrize("remedy", ["alter_config", "retention_ms"])
def test_a_topic_that_expires_by_default_cannot_be_declared_as_a_table(remedy):
    with streamlog.open(":memory:", log_retention_ms="3d") as cluster:
        cluster.create_topic("users", 2)
        with pytest.raises(ConfigError, match="cannot be a table") as error:
            cluster.declare_topic("users", key=str, value="json", table=True)
        if remedy == "alter_config":
            follow(error, r"cluster\.topic\('users'\)\.alter_config", cluster=cluster)
        options = (
            {remedy: int(re.search(r"retention_ms=(\d+)", str(error.value))[1])}
            if remedy != "alter_config"
            else {}
        )
        cluster.declare_topic("users", key=str, value="json", table=True, **options)


@pytest.mark.parametrize("has_store", [True, False])
def test_input_deleted_during_a_run_stops_an_application_with_stores(cluster, has_store):
    app = Streams(cluster, "shop")
    orders = app.stream("orders", key="str", value="json")
    (orders.group_by_key().count("n") if has_store else orders).to("out")
    send(cluster, "orders", [(key, 1) for key in KEYS])

    def run_past_a_deletion():
        with opened(app.program) as engine:
            while len(written(cluster, "out")) < len(KEYS):
                engine.step(0.01)
            send(cluster, "orders", [(key, 1) for key in KEYS]), expire(cluster, "orders")
            send(cluster, "orders", [(key, 1) for key in KEYS])
            while len(written(cluster, "out")) < 2 * len(KEYS):
                engine.step(0.01)

    if not has_store:
        run_past_a_deletion()
        assert "records-missed" in warned()
        return
    with pytest.raises(TopologyChangedError, match="would lack 4 records") as error:
        run_past_a_deletion()
    assert latest(cluster, "out") == dict.fromkeys(KEYS, 1)
    follow(error, r"app\.accept", app=app), app.run(stop_at_end=True)
    assert latest(cluster, "out") == dict.fromkeys(KEYS, 2)


def test_a_copy_of_a_table_refuses_after_missed_tombstones(cluster):
    def version():
        app = Streams(cluster, "shop")
        app.table("users", key="str", value="json").to("out")
        return app

    cluster.create_topic("users", 2, cleanup_policy="compact", delete_retention_ms=0)
    send(cluster, "users", [(key, 1) for key in KEYS]), version().run(stop_at_end=True)
    send(cluster, "users", [("a", None)])
    for _ in range(3):
        send(cluster, "users", [(key, 2) for key in "bde"]), cluster.clean()
    with pytest.raises(TopologyChangedError, match="1 row whose deletion compaction removed") as error:
        version().run(stop_at_end=True)
    follow(error, r"app\.reset", app=version()), version().run(stop_at_end=True)
    assert latest(cluster, "out") == dict.fromkeys("bde", 2)
