"""Persistent queries on a real Kafka, controlled by a client that does not run them."""

import streamlog
from streamlog import Cluster
from tests.support.waiting import until


def test_another_client_reads_and_controls_a_query(url: str, name: str) -> None:
    suffix = name.rpartition("-")[2]
    clicks, counts = f"sql_clicks_{suffix}", f"sql_counts_{suffix}"
    create = f"TABLE {counts} AS SELECT page, COUNT(*) AS n{{}} FROM {clicks} GROUP BY page"

    def states(client: Cluster) -> list[str]:
        return [row.state for row in client.sql("SHOW QUERIES") if row.name == counts]

    with (
        streamlog.connect(url, client_id="service") as service,
        streamlog.connect(url, client_id="other") as other,
    ):

        def clients() -> list[str]:
            return [member.client_id for member in other.consumer_group(counts).members()]

        def click() -> list[tuple[object, ...]]:
            other.sql(f"INSERT INTO {clicks} VALUES ('ann', '/'), ('bob', '/cart'), ('eve', '/')")
            return [tuple(row) for row in other.sql(f"SELECT * FROM {counts} ORDER BY page")]

        other.sql.close()  # It still executes statements, but keeps no query running.
        service.sql(f"CREATE STREAM {clicks} (id STRING KEY, page STRING) WITH (partitions=2)")
        service.sql(f"CREATE {create.format('')}")
        assert click() == [("/", 2), ("/cart", 1)]
        assert (states(other), clients()) == (["running"], ["service"])

        other.sql(f"PAUSE {counts}")
        assert (states(service), clients()) == (["paused"], [])
        assert click() == [("/", 2), ("/cart", 1)]

        other.sql(f"RESUME {counts}")
        until(lambda: clients() == ["service"], seconds=60)
        assert click() == [("/", 6), ("/cart", 3)]

        other.sql(f"CREATE OR REPLACE {create.format(', COUNT(*) * 10 AS tenfold')}")
        until(lambda: clients() == ["service"], seconds=60)
        assert click() == [("/", 8, 80), ("/cart", 4, 40)]

        other.sql(f"TERMINATE {counts}")
        assert (states(service), clients()) == ([], [])
        assert click() == [("/", 8, 80), ("/cart", 4, 40)]
        assert [topic for topic in other.topics if topic.startswith(counts)] == [counts]
        other.sql(f"DROP TABLE {counts} DELETE TOPIC; DROP STREAM {clicks} DELETE TOPIC")
