"""Scenarios that follow the warnings about a query that waits for another one."""

from contextlib import ExitStack

import pytest

import streamlog
from streamlog.streams.running import writers
from tests.sql.persistent.workers import chained_queries as clicks
from tests.streams.remedies.shop import follows
from tests.streams.scenes import HOUR, KEYS, START, send, written
from tests.support.waiting import until


@follows("[upstream-query-stalled]", ways="run terminate")
def writer_stopped(shop, driven, way):
    cluster, queries = driven(clicks.FINAL)
    clicks.send(cluster, "web", 0, 600), clicks.send(cluster, "mobile", 0, 600)
    queries.run(clicks.WEB, "counts"), queries.run("counts", after_ms=writers.STALL_MS)
    assert clicks.MOBILE in shop.warning("upstream-query-stalled") and clicks.written(cluster) == 0
    if way == "run":
        queries.settle(clicks.MOBILE, "counts")
        assert clicks.written(cluster) == 2 * 540
    else:
        queries._stack.close()
        cluster.sql(f"TERMINATE `{clicks.MOBILE}`")
        assert clicks.total(cluster) == 540


@follows("[upstream-query-stalled]")
def writer_needs_newer_records(shop, driven):
    join = """INSERT INTO clicks SELECT m.id, m.page, m.ts FROM mobile m
        LEFT JOIN web w WITHIN 2 MINUTES GRACE PERIOD 0 SECONDS ON m.id = w.id;"""
    cluster, queries = driven(clicks.STREAMS + join + clicks.counting(emit="EMIT FINAL"))
    clicks.send(cluster, "mobile", 0, 600), queries.settle("insert-clicks-1", "counts")
    for second in (600, 900):
        clicks.send(cluster, "clicks", second, second + 300), queries.run("counts", after_ms=writers.STALL_MS)
    shop.warning("upstream-query-stalled")
    clicks.send(cluster, "mobile", 3600, 3602), queries.settle("insert-clicks-1", "counts")
    assert clicks.written(cluster) == 1140


@follows("[upstream-query-stalled]")
def table_query_stopped(shop, driven):
    cluster, queries = driven("""
        CREATE STREAM changes (id STRING KEY, price INT) WITH (partitions=2);
        CREATE STREAM sales (id STRING KEY, n INT) WITH (partitions=2);
        CREATE TABLE prices AS SELECT id, MAX(price) AS price FROM changes GROUP BY id;
        CREATE STREAM priced AS SELECT s.id AS id, n, price FROM sales s JOIN prices p ON s.id = p.id
    """)
    send(cluster, "changes", [(key, {"price": 5}, START) for key in KEYS])
    send(cluster, "sales", [("a", {"n": 1}, START + HOUR)])
    queries.run("priced"), queries.run("priced", after_ms=writers.TABLE_STALL_MS), queries._stack.close()
    assert "lookups wait" in shop.warning("upstream-query-stalled")
    send(cluster, "sales", [(key, {"n": 2}, START + HOUR) for key in KEYS])
    cluster.sql("RESUME prices; SELECT * FROM prices; RESUME priced; SELECT * FROM priced")
    sales = [("a", 1), *((key, 2) for key in KEYS)]
    assert sorted((key, row["n"]) for key, row in written(cluster, "priced") if row["price"] == 5) == sales


@follows()
def writer_not_visible(shop, stopped):
    kafka = pytest.importorskip("confluent_kafka.admin", reason="needs the extra `kafka`")

    def login(user):
        credentials = {"sasl.username": user, "sasl.password": "secret"}
        return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", **credentials}

    def allow_describe(user):
        admin = kafka.AdminClient({"bootstrap.servers": listener.bootstrap_servers, **login("admin")})
        resources = ("GROUP", clicks.MOBILE), ("TOPIC", "mobile")
        acls = [
            kafka.AclBinding(*each, "LITERAL", f"User:{user}", "*", "DESCRIBE", "ALLOW") for each in resources
        ]
        for created in admin.create_acls(acls).values():
            created.result()

    def count():
        with (
            streamlog.connect(f"kafka://{listener.bootstrap_servers}", config=login("app")) as cluster,
            ExitStack() as stack,
        ):
            queries = clicks.Driven(cluster, stack)
            until(lambda: queries.settle("counts") or queries.engine("counts").batches_sent)

    def write(query):
        with ExitStack() as stack:
            clicks.Driven(served, stack).settle(query)

    served, users = stopped(clicks.FINAL), {"admin": "secret", "app": "secret"}
    with served.listen(
        port=0, users=users, super_users=["admin"], allow_everyone_if_no_acl_found=True
    ) as listener:
        allow_describe("admin")  # a resource that has an ACL is closed to all other users
        clicks.send(served, "web", 0, 10), write(clicks.WEB)
        message = shop.error(count)
        assert clicks.MOBILE in message and "Allow Describe" in message
        allow_describe("app")
        clicks.send(served, "web", 10, 600), clicks.send(served, "mobile", 0, 600), write(clicks.WEB), count()
    assert clicks.total(served) == 2 * 540
