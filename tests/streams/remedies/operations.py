"""Scenarios that follow the advice about brokers, retention and exports."""

import streamlog
from streamlog.sql.execution import reading_only
from streamlog.sql.exports import Export
from tests.streams.remedies.queries import SALES, SUMS, start
from tests.streams.remedies.shop import follows, quoted, summing, totals
from tests.streams.scenes import HOUR, latest, send, warned
from tests.support.waiting import until


@follows("[internal-topic-under-replicated]")
def broker_was_down(shop):
    with streamlog.open(":memory:", brokers=3, sync="off") as shop.cluster:
        cluster = shop.cluster
        cluster.create_topic("sales", 2, 3, retention_ms=-1), send(cluster, "sales", shop.sales)
        cluster.brokers[2].stop(), shop.run(summing), cluster.brokers[2].start()
        shop.warning("internal-topic-under-replicated")
        for message in shop.messages:
            topic = cluster.topic(quoted(message, "topic '(.*?)'"))
            cluster.reassign(topic.name, dict.fromkeys(range(len(topic)), cluster.topic("sales")[0].replicas))
            until(lambda topic=topic: all(len(partition.isr) == 3 for partition in topic))
        shop.sell(), shop.check(shop.app(summing), totals(shop.sales))
        assert not warned()


@follows("[records-missed]")
def input_expired_unread(shop):
    def pause(retention_ms):
        shop.sql("PAUSE totals"), shop.cluster.topic("sales").alter_config(retention_ms=retention_ms)
        shop.sell(), shop.cluster.clean(), shop.sql("RESUME totals; SELECT * FROM totals")

    start(shop), pause(HOUR)
    policy = quoted(shop.warning("records-missed"), 'auto_offset_reset="(.*?)"')
    pause(-1), shop.check_table(totals(shop.sales[:16] + shop.sales[24:]))
    assert "records-missed" not in warned()
    with shop.cluster.consumer(auto_offset_reset=policy, stop_at_end=True) as consumer:
        consumer.assign([("sales", 0)]), consumer.seek(("sales", 0), 0)
        shop.error(list, consumer)


@follows("[query-behind]", ways="run select")
def export_of_a_stopped_query(shop, stopped, way):
    cluster = stopped(f"CREATE {SALES} WITH (partitions=2); CREATE TABLE totals {SUMS}")
    send(cluster, "sales", shop.sales)
    with reading_only(True):
        Export(cluster, ["totals"]).start_stopped_queries()
    if way == "run":
        cluster.sql.run(stop_at_end=True)
    else:
        cluster.sql("SELECT * FROM totals")
    assert {key: row["n"] for key, row in latest(cluster, "totals").items()} == totals(shop.sales)


@follows("Correct the row or the query", ways="row query accept")
def export_of_a_view_that_has_skipped_a_record(shop, way):
    def omission():
        export = Export(shop.cluster, ["total"])
        export.catch_up()
        return export.omission()

    view = "CREATE OR REPLACE TABLE total AS SELECT SUM({}(x AS INT)) AS n FROM s"
    source = "TABLE s (id STRING PRIMARY KEY" if way == "row" else "STREAM s (id STRING KEY"
    shop.sql(f"CREATE {source}, x STRING) WITH (partitions=2); {view.format('CAST')}")
    shop.sql("INSERT INTO s VALUES ('a', '3'), ('b', 'about 4')")
    shop.messages.append(message := omission())
    if way == "accept":
        shop.sql(quoted(message, r"RESUME .*"))
    else:
        shop.sql("INSERT INTO s VALUES ('b', '4')" if way == "row" else view.format("TRY_CAST"))
        shop.sql(quoted(message, r"REBUILD \w+"))
    assert omission() is None
    assert list(shop.sql("SELECT n FROM total")) == [(7 if way == "row" else 3,)]
