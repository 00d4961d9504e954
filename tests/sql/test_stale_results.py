"""A query warns if it uses another version of a row than the one that it asks for, and only then."""

from dataclasses import dataclass

import pytest

from streamlog import pitfalls
from streamlog.client.services.cluster_clients import admin_of
from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster
from tests.streams.scenes import HOUR, START, warned

COST = "SELECT e.n * t.n AS cost FROM charges e JOIN tariffs {} t ON e.key = t.key"
AS_OF = "FOR SYSTEM_TIME AS OF e.rowtime AS"


@dataclass
class Amount:
    n: int


@pytest.fixture
def cluster():
    pitfalls.take()
    with memory_cluster() as cluster:
        write(cluster, "charges"), write(cluster, "tariffs")
        yield cluster


def write(cluster, name, *records):
    """Write pairs of an amount and a number of hours."""
    topic = cluster.declare_topic(name, key=str, value=Amount, table=name == "tariffs", partitions=2)
    for n, hours in records:
        topic.write(Amount(n), key="a", timestamp=START + int(hours * HOUR))
    return topic


def column(cluster, statement):
    rows = cluster.sql(statement)
    _ = rows.warnings
    return sorted(row[0] for row in rows)


@pytest.mark.parametrize("change", ["delete", "compacted update"])
def test_pull_query_for_the_past_notices_every_change(cluster, change):
    write(cluster, "tariffs", (1, 0)), write(cluster, "charges", (10, 1))
    tariffs = cluster.topic("tariffs")
    (key,) = {record.key for record in tariffs.read()}
    tariffs.write(None, key=key) if change == "delete" else write(cluster, "tariffs", (2, 4))
    admin_of(cluster).compact("tariffs")
    with pytest.raises(SqlError, match="rows were updated or deleted"):
        cluster.sql(COST.format(AS_OF))


def test_pull_query_for_the_past_fails_once_rows_have_changed(cluster):
    write(cluster, "tariffs", (1, 0)), write(cluster, "charges", (10, 1))
    assert column(cluster, COST.format(AS_OF)) == [10] and not warned()
    write(cluster, "tariffs", (2, 4))
    for _ in range(2):
        with pytest.raises(SqlError, match=r"CREATE STREAM ... AS.*omit the clause"):
            cluster.sql(COST.format(AS_OF))
    assert (
        column(cluster, COST.format(""))
        == column(cluster, COST.format("FOR SYSTEM_TIME AS OF PROCTIME() AS"))
        == [20]
    )
    assert column(cluster, f"CREATE STREAM bill AS {COST.format(AS_OF)}; SELECT cost FROM bill") == [10]
    assert not warned()


@pytest.mark.parametrize("route", ["pull", "created after", "created before"])
@pytest.mark.parametrize(
    ("rest", "total"),
    [
        ("SUM(n) AS n FROM tariffs WINDOW TUMBLING (SIZE 30 DAYS)", 110),
        ("SUM(n) AS n FROM changes", 110),
        ("SUM(n) AS n, LATEST_BY_OFFSET(n) AS last FROM tariffs", 10),
        ("SUM(n) AS n, MAX(rowtime) AS at FROM (SELECT key, n, rowtime FROM tariffs)", 10),
        ("SUM(n) AS n FROM tariffs", 10),
        ("LATEST_BY_OFFSET(n) AS n FROM tariffs", 10),
        ("SUM(n) AS n FROM (SELECT key, LATEST_BY_OFFSET(n) AS n FROM tariffs GROUP BY key)", 10),
    ],
)
def test_aggregate_meets_a_replaced_row(cluster, rest, total, route):
    query = f"SELECT key, {rest} GROUP BY key"
    write(cluster, "tariffs", (100, 0))
    if "changes" in rest:
        cluster.sql("CREATE STREAM changes WITH (kafka_topic='tariffs')")
    if route == "created before":
        assert column(cluster, f"CREATE TABLE sums AS {query}; SELECT n FROM sums") == [100]
    assert not cluster.sql(query).warnings and not warned()
    write(cluster, "tariffs", (10, 0))
    if route == "created after":
        _ = cluster.sql(f"CREATE TABLE sums AS {query}").warnings
    assert column(cluster, f"SELECT n FROM {f'({query})' if route == 'pull' else 'sums'}") == [total]
    assert not warned()


@pytest.mark.parametrize(("grace", "pairs"), [("1 HOUR", []), ("2 DAYS", [10])])
def test_join_reports_a_record_that_has_expired(cluster, grace, pairs):
    write(cluster, "charges", (10, 0), (20, 24)), write(cluster, "payments", (1, 12))
    join = f"charges e JOIN payments p WITHIN 1 HOUR GRACE PERIOD {grace} ON e.key = p.key"
    assert not column(cluster, f"CREATE STREAM paid AS SELECT e.n FROM {join}; SELECT n FROM paid")
    write(cluster, "charges", (30, 26)), write(cluster, "payments", (1, 28))
    assert not column(cluster, "SELECT n FROM paid") and not warned()
    write(cluster, "payments", (1, 0))
    assert column(cluster, "SELECT n FROM paid") == pairs
    assert ("late-records" in warned()) == (not pairs)


@pytest.mark.parametrize("where", ["", "WHERE key = 'a'"])
def test_select_warns_if_a_paused_query_has_input(cluster, where):
    select = f"SELECT n FROM sums {where}"
    write(cluster, "charges", (1, 0))
    cluster.sql(
        f"CREATE TABLE sums AS SELECT key, SUM(n) AS n FROM charges GROUP BY key; {select}; PAUSE sums"
    )
    assert not cluster.sql(select).warnings
    write(cluster, "charges", (1, 0))
    for _ in range(2):
        assert "query sums is paused" in str(*cluster.sql(select).warnings)
    assert not cluster.sql(f"RESUME sums; {select}").warnings
