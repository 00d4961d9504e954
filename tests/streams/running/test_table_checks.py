"""A run warns at its start of tables whose options will later make its results wrong."""

from dataclasses import dataclass

import pytest

from streamlog import Streams, col, connectors
from tests.streams.pricing import Pricing
from tests.streams.remedies.shop import quoted
from tests.streams.scenes import warned


@dataclass
class Session:
    plan: str


def application(build):
    def run(cluster, sessions, folder):
        app = Streams(cluster, "reader")
        build(app, sessions, cluster.declare_topic("visits", key=str, value=int, partitions=2))
        app.run(stop_at_end=True)

    return run


def query(text):
    return lambda cluster, sessions, folder: cluster.sql(f"{text}; SELECT * FROM reader")


def sink(target):
    def run(cluster, sessions, folder):
        with connectors.Worker(cluster) as worker:
            worker.sink("reader", target(folder), [sessions])
            worker.run(stop_at_end=True)

    return run


KEEPING = {
    "store": application(lambda app, sessions, _: app.table(sessions).group_by(col.plan).count()),
    "join": application(lambda app, sessions, visits: app.stream(visits).join(app.table(sessions))),
    "global": application(lambda app, sessions, visits: app.stream(visits).join(app.global_table(sessions))),
    "to_table": application(lambda app, sessions, _: app.stream(sessions).to_table("rows")),
    "view": query("CREATE TABLE reader AS SELECT * FROM sessions"),
    "sum": query("CREATE TABLE reader AS SELECT plan, COUNT(*) AS n FROM sessions GROUP BY plan"),
    "sink": sink(lambda folder: connectors.sql(f"sqlite:///{folder}/copy.db")),
}
NOT_KEEPING = {
    "changes": application(lambda app, sessions, _: app.stream(sessions).group_by_key().count()),
    "function": sink(lambda folder: lambda records: None),
    "select": lambda cluster, sessions, folder: cluster.sql("SELECT COUNT(*) FROM sessions"),
}


@pytest.mark.parametrize("name", [*KEEPING, *NOT_KEEPING])
def test_reader_that_keeps_expired_rows_is_warned(cluster, tmp_path, name):
    sessions = cluster.declare_topic(
        "sessions", key=str, value=Session, table=True, partitions=2, retention_ms="1h"
    )
    sessions.write(Session("pro"), key="ann")
    run = (KEEPING | NOT_KEEPING)[name]
    run(cluster, sessions, tmp_path)
    messages = warned()
    assert list(messages) == ["expired-rows-kept"] * (name in KEEPING)
    if name in ("store", "sink"):
        eval(
            quoted(messages["expired-rows-kept"], r"alter_config\(.*?\)"),
            {"alter_config": sessions.alter_config},
        )
        sessions.write(None, key="ann")
        run(cluster, sessions, tmp_path)
        assert not warned()


@pytest.mark.parametrize("route", ["python", "derived"])
def test_versioned_table_without_a_lag_is_reported_before_a_loss(cluster, route):
    pricing = Pricing(cluster)
    pricing.run(route, versioned=True)
    advice = quoted(warned()["versions-not-kept"], r"alter_config\(.*?\)")
    eval(advice, {"alter_config": pricing.prices.alter_config})
    pricing.price_all(0, 40)
    pricing.price_all(4, 50)
    pricing.run(route, versioned=True)
    cluster.clean()
    pricing.pickup(0, 2)
    assert (pricing.run(route, versioned=True), warned()) == ([40], {})


@pytest.mark.parametrize(("options", "versioned"), [({"min_compaction_lag_ms": 0}, True), ({}, False)])
def test_lookup_that_needs_no_versions_is_not_warned(cluster, options, versioned):
    Pricing(cluster, **options).run("python", versioned)
    assert not warned()
