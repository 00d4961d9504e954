"""`streamlog streams delete` needs only an application's name."""

import pytest

import streamlog
from streamlog import Streams, col


def define(cluster, name, is_stateful=True, **options):
    app = Streams(cluster, name, **options)
    words = app.stream(cluster.declare_topic("words", key=str, value=str, partitions=2))
    (words.group_by(col).count("counts") if is_stateful else words).to(f"out-{name}")
    return app


@pytest.mark.parametrize("options", [{}, {"store": "disk"}, {"is_stateful": False}], ids=str)
def test_only_internal_topics_are_deleted(cli, store, options):
    with streamlog.open(store) as cluster:
        cluster.declare_topic("words", key=str, value=str, partitions=2).write("one", key="a")
        define(cluster, "shop-2").run(stop_at_end=True)
        topics = set(cluster.topics)
        define(cluster, "shop", **options).run(stop_at_end=True)
    assert cli("streams", "delete", "shop").code == 0
    with streamlog.open(store) as cluster:
        assert (set(cluster.topics), list(cluster.groups)) == (topics | {"out-shop"}, ["shop-2"])
        app = define(cluster, "shop")
        app.run(stop_at_end=True)
        assert dict(app.store("counts").items()) == {"one": 1}


def test_running_application_is_not_deleted(cli, store):
    with streamlog.open(store, shared=True) as cluster:
        app = define(cluster, "shop")
        app.run(stop_at_end=True)
        topics = set(cluster.topics)
        with cluster.consumer_group("shop", ["words"]).consumer(stop_at_end=True) as member:
            list(member)
            result = cli("streams", "delete", "shop")
        assert result.code == 1 and "is running" in result.err
        assert set(cluster.topics) == topics


@pytest.mark.parametrize(
    ("name", "message"), [("typo", "no such application"), ("counts", "is a query"), ("mail", "is a group")]
)
def test_other_names_are_rejected(cli, store, name, message):
    with streamlog.open(store) as cluster:
        cluster.declare_topic("words", key=str, value=str, partitions=2).write("one", key="a")
        cluster.sql("CREATE TABLE counts AS SELECT key, COUNT(*) AS n FROM words GROUP BY key")
        cluster.sql.run(stop_at_end=True)
        cluster.declare_topic("mail-stores", key=str, value=str).write("Oslo", key="north")
        cluster.consumer_group("mail", ["words"]).run(lambda record: None, stop_at_end=True)
    result = cli("streams", "delete", name)
    assert result.code == 1 and message in result.err
