"""A lookup in an aggregate finds the row of each record's time, or its statement fails."""

import random

import pytest

import streamlog
from streamlog.errors import SqlError

START = 1_767_225_600_000
AGGREGATES = {
    "sum": "SELECT payer, SUM(cents) AS n FROM payments GROUP BY payer",
    "filtered": "SELECT payer, SUM(cents) AS n FROM (SELECT * FROM payments WHERE cents > 3) GROUP BY payer",
    "two levels": """SELECT payer, SUM(c * c) AS n
        FROM (SELECT payer, cents, COUNT(*) AS c FROM payments GROUP BY payer, cents) GROUP BY payer""",
    "distinct": "SELECT payer, COUNT(*) AS n FROM (SELECT DISTINCT payer, cents FROM payments) GROUP BY payer",
    "union": """SELECT payer, SUM(cents) AS n FROM (SELECT payer, cents FROM payments
        UNION ALL SELECT payer, cents FROM payments WHERE cents > 5) GROUP BY payer""",
    "top": """SELECT payer, cents AS n FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY payer ORDER BY cents DESC)
        AS place FROM payments) WHERE place = 1""",
}
LOOKUP = "SELECT o.id, t.n FROM {} o JOIN totals t ON o.payer = t.payer"
STATEMENTS = {
    "create": "CREATE STREAM found {} AS " + LOOKUP.format("orders"),
    "insert": "CREATE STREAM IF NOT EXISTS found (id INT, n BIGINT) WITH (partitions=2); INSERT INTO found {} "
    + LOOKUP.format("orders"),
    "chain": "CREATE STREAM IF NOT EXISTS copies AS SELECT * FROM orders; CREATE STREAM found {} AS "
    + LOOKUP.format("copies"),
}


@pytest.fixture(params=["rowtime", "at"])
def time(request):
    """The column that has the time of a record."""
    return request.param


@pytest.fixture
def cluster(time):
    options = "partitions=2" + (", timestamp='at'" if time == "at" else "")
    with streamlog.open(":memory:") as cluster:
        cluster.sql(f"""
            CREATE STREAM payments (payer STRING, cents INT, at BIGINT) WITH ({options});
            CREATE STREAM orders (id INT, payer STRING, at BIGINT) WITH ({options})
        """)
        yield cluster


def fill(cluster, time, aggregate, delay_ms=5):
    """Write payments and orders, and return the rows that the lookup must find."""
    chance = random.Random(1)
    payers = [chance.choice("abc") for _ in range(12)]
    rows = {}
    for payer in "abc":
        cluster.sql(f"INSERT INTO payments (payer, cents, {time}) VALUES (?, 4, ?)", payer, START - 10)
    for number in range(12):
        payment = chance.choice("abc"), chance.randrange(1, 9), START + 10 * number
        cluster.sql(f"INSERT INTO payments (payer, cents, {time}) VALUES (?, ?, ?)", *payment)
        rows[START + 10 * number] = dict(map(tuple, cluster.sql(aggregate)))
    expected = []
    for number, payer in enumerate(payers):
        time_ms = START + 10 * number + delay_ms
        cluster.sql(f"INSERT INTO orders (id, payer, {time}) VALUES (?, ?, ?)", number, payer, time_ms)
        current = rows[max(each for each in rows if each <= time_ms)]
        expected.append((number, current[payer]))
    return expected


def found(cluster):
    rows = cluster.sql("SELECT id, n FROM found ORDER BY id")
    assert rows.warnings == ()
    return list(rows)


@pytest.mark.parametrize("aggregate", AGGREGATES.values(), ids=AGGREGATES)
def test_lookup_in_the_same_script(cluster, time, aggregate):
    expected = fill(cluster, time, aggregate)
    cluster.sql(f"CREATE TABLE totals AS {aggregate}; {STATEMENTS['create'].format('')}")
    assert found(cluster) == expected
    cluster.sql(STATEMENTS["create"].format("").replace("CREATE", "CREATE OR REPLACE"))
    assert found(cluster) == expected


@pytest.mark.parametrize("aggregate", AGGREGATES.values(), ids=AGGREGATES)
def test_later_lookup_for_records_after_the_last_update(cluster, time, aggregate):
    expected = fill(cluster, time, aggregate, delay_ms=1000)
    cluster.sql(f"CREATE TABLE totals AS {aggregate}; SELECT * FROM totals")
    cluster.sql(STATEMENTS["create"].format(""))
    assert found(cluster) == expected


@pytest.mark.parametrize("statement", STATEMENTS.values(), ids=STATEMENTS)
@pytest.mark.parametrize("aggregate", [AGGREGATES["sum"], AGGREGATES["top"]], ids=["sum", "top"])
def test_later_lookup_that_needs_missing_updates_fails_until_its_advice_is_followed(
    cluster, time, aggregate, statement
):
    expected = fill(cluster, time, aggregate)
    cluster.sql(f"CREATE TABLE totals AS {aggregate}; SELECT * FROM totals")
    with pytest.raises(
        SqlError, match="totals lacks the rows that it had at the time of some existing records"
    ):
        cluster.sql(statement.format(""))
    cluster.sql(f"DROP TABLE totals DELETE TOPIC; CREATE TABLE totals AS {aggregate}; {statement.format('')}")
    assert found(cluster) == expected


@pytest.mark.parametrize("statement", STATEMENTS.values(), ids=STATEMENTS)
def test_missing_updates_can_be_accepted(cluster, time, statement):
    expected = fill(cluster, time, AGGREGATES["sum"])
    cluster.sql(f"CREATE TABLE totals AS {AGGREGATES['sum']}; SELECT * FROM totals")
    cluster.sql(statement.format("WITH (allow_loss=true)"))
    assert expected[-1] in found(cluster)


def test_second_lookup_in_a_table_that_has_every_update(cluster, time):
    expected = fill(cluster, time, AGGREGATES["sum"])
    cluster.sql(f"""
        CREATE TABLE totals AS {AGGREGATES["sum"]};
        CREATE STREAM earlier AS {LOOKUP.format("orders")};
        SELECT * FROM earlier
    """)
    cluster.sql(STATEMENTS["create"].format(""))
    assert found(cluster) == expected


def test_table_that_follows_the_aggregate_gets_its_latest_rows(cluster, time):
    fill(cluster, time, AGGREGATES["sum"])
    cluster.sql(f"CREATE TABLE totals AS {AGGREGATES['sum']}; SELECT * FROM totals")
    query = "SELECT o.id, t.n FROM orders o JOIN (SELECT * FROM totals) t ON o.payer = t.payer"
    cluster.sql(f"CREATE TABLE found AS {query}")
    assert found(cluster) == list(cluster.sql(f"{query} ORDER BY id"))
