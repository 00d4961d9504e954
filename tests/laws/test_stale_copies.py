"""A reader's copy of a table or a store equals its log, whatever has happened since its last lookup."""

import pytest

import streamlog
from streamlog.streams import Streams
from tests.laws.cells import cells


def declare(cluster):
    options = {"min_insync_replicas": 1, "unclean_leader_election_enable": True}
    return cluster.declare_topic(
        "stock", key=str, value=int, table=True, partitions=2, replication_factor=2, **options
    )


def key_lookups(cluster, stock):
    query = "SELECT key, value FROM stock WHERE key IN ('kept', 'old', 'new-0', 'new-1')"
    return lambda: dict(map(tuple, cluster.sql(query)))


def application(cluster, stock):
    app = Streams(cluster, "shop")
    app.table(stock, store="rows")
    return app


def store_reader(cluster, stock, app):
    store = app.store("rows")

    def read():
        # A table's store ends at the offsets that its application has committed, in any process.
        cluster.consumer_group("shop", [stock]).reset_offsets("latest")
        return dict(store.items())

    return read


def store_of_another_process(cluster, stock):
    return store_reader(cluster, stock, application(cluster, stock))


def store_of_a_finished_run(cluster, stock):
    app = application(cluster, stock)
    app.run(stop_at_end=True)
    return store_reader(cluster, stock, app)


def unclean_election(cluster, stock, follower):
    cluster.brokers[stock[0].leader].stop()
    follower.start()


def expired_tombstone(cluster, stock, follower):
    stock.alter_config(min_cleanable_dirty_ratio=0, delete_retention_ms=0)
    stock.write(None, key="old", partition=0)
    stock.write(1, key="kept", partition=0)
    cluster.clean()
    cluster.clean()
    assert not list(stock.read(key="old"))


def recreated_topic(cluster, stock, follower):
    follower.start()
    stock.delete()
    declare(cluster).write(1, key="kept", partition=0)


COPIES = {
    "items": lambda cluster, stock: lambda: dict(stock.items()),
    "sql": key_lookups,
    "store": store_of_another_process,
    "finished_run": store_of_a_finished_run,
}
EVENTS = {event.__name__: event for event in (unclean_election, expired_tombstone, recreated_topic)}


@pytest.mark.exclusive("it stops brokers")
@cells(copy=COPIES, event=EVENTS, writes={"same_end": 1, "later_end": 2}, sample=24)
def test_copy_equals_its_log(copy, event, writes, warned):
    with streamlog.open(":memory:", brokers=5) as cluster:
        stock = declare(cluster)
        follower = cluster.brokers[stock[0].replicas[1]]
        cluster.consumer_group("shop", [stock]).reset_offsets("earliest")
        stock.write(1, key="kept", partition=0)
        follower.stop()
        stock.write(2, key="old", partition=0)
        read = copy(cluster, stock)
        assert read() == {"kept": 1, "old": 2}
        event(cluster, stock, follower)
        added = {f"new-{number}": 3 for number in range(writes)}
        for key, value in added.items():
            stock.write(value, key=key, partition=0)
        assert read() == {"kept": 1, **added}
    warned.take()  # of the stopped brokers
