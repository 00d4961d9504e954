"""Every step of a persistent query keeps the types of a declared class, and the zones of its times."""

import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal

import pytest

import streamlog
from streamlog import connectors
from tests.support.backend_kinds import committed

EAST = timezone(timedelta(hours=2))


@dataclass
class Line:
    price: Decimal
    due: datetime


@dataclass
class Sale:
    n: int
    shop: str
    cost: Decimal
    day: date
    at: datetime
    clock: time
    data: bytes
    lines: list[Line]
    paid: datetime | None


def sale(n):
    """Return a sale. Times are aware exactly if their minute is 30, so one column has both kinds."""
    at = datetime(2026, 1, 1, 12 + n // 2, 30, 0, n % 2 * 500, EAST)
    paid = [None, at, datetime(2026, 2, 1, n)][n % 3]
    cost = Decimal("9.50") * (n + 1) ** 2
    return Sale(
        n,
        "xy"[n // 2 % 2],
        cost,
        date(2026, 1, n + 1),
        at,
        at.timetz(),
        b"\xff%c" % n,
        [Line(cost, at)],
        paid,
    )


COLUMNS = (
    "a.n, a.cost * 2 AS cost, a.day + 1 AS day, a.at, a.clock, LEN(a.data) AS size, a.data, a.lines, a.paid, "
    "a.lines[1]->price + 1 AS price, COALESCE(a.paid, a.at) AS known, a.at + INTERVAL 1 HOUR AS later, "
    "CASE WHEN a.cost > 50 THEN a.at END AS large"
)
EXTREMES = (
    "MAX(at) AS latest, MIN(paid) AS first, MAX(clock) AS clock, ARG_MAX(at, cost) AS dearest, TOPK(at, 2) AS top, "
    "ARG_MIN(lines, n) AS lines, SUM(cost) AS cost, COUNT(DISTINCT at) AS times"
)
QUERIES = {
    "lookup": f"STREAM AS SELECT {COLUMNS}, s.at AS opened FROM sales a JOIN shops s ON a.shop = s.key",
    "two_joins": f"""STREAM AS SELECT {COLUMNS} FROM sales a LEFT JOIN shops s ON a.shop = s.key JOIN shops t ON
        s.shop = t.key""",
    "within": f"STREAM AS SELECT {COLUMNS}, b.paid AS other FROM sales a JOIN copies b WITHIN 1 HOUR ON a.shop = b.shop",
    "by_time": "STREAM AS SELECT a.n, b.paid FROM sales a JOIN copies b WITHIN 1 HOUR ON a.at = b.at",
    "outer": f"TABLE AS SELECT {COLUMNS} FROM sales a FULL JOIN copies b ON a.n = b.n + 3",
    "flat_rows": "TABLE AS SELECT a.at, a.clock, b.paid FROM sales a RIGHT JOIN copies b ON a.n + 3 = b.n",
    "foreign_key": f"TABLE WITH (semantics='ksqldb') AS SELECT {COLUMNS} FROM latest a JOIN shops s ON a.shop = s.key",
    "union": f"STREAM AS SELECT {COLUMNS} FROM (SELECT * FROM sales UNION SELECT * FROM copies) a",
    "top": f"TABLE AS SELECT {COLUMNS} FROM sales a ORDER BY a.n % 3, a.n LIMIT 4",
    "over": """TABLE AS SELECT n, LAG(at) OVER (PARTITION BY shop ORDER BY n) AS before, MAX(at) OVER (PARTITION
        BY shop ORDER BY n) AS top FROM sales""",
    "running": """STREAM AS SELECT n, LAG(at) OVER (PARTITION BY key ORDER BY rowtime) AS before, MIN(at) OVER
        (PARTITION BY key ORDER BY rowtime ROWS UNBOUNDED PRECEDING) AS low FROM sales""",
    "explode": "STREAM AS SELECT n, EXPLODE(lines)->due AS due FROM sales",
    "groups": f"TABLE AS SELECT shop, {EXTREMES} FROM sales GROUP BY shop",
    "table_groups": f"TABLE AS SELECT shop, {EXTREMES} FROM latest GROUP BY shop",
    "window": f"TABLE AS SELECT shop, {EXTREMES} FROM sales WINDOW SESSION (1 HOUR) GROUP BY shop",
    "sequences": """TABLE AS SELECT key, LATEST_BY_OFFSET(paid) AS last, COLLECT_LIST(at) AS times,
        COLLECT_SET(lines) AS lines, EARLIEST_BY_OFFSET(data) AS data FROM sales GROUP BY key""",
    "time_groups": "TABLE WITH (key_in_value=true) AS SELECT at, COUNT(*) AS n FROM sales GROUP BY at",
    "group_values": """TABLE AS SELECT CAST(cost * 2 AS DECIMAL(8, 2)) AS cost, day + 1 AS day, at, LEN(data) AS size
        FROM (SELECT cost, day, at, data FROM sales GROUP BY cost, day, at, data)""",
}  # fmt: skip


def declare(cluster, name, **options):
    return cluster.declare_topic(name, key=str, value=Sale, partitions=2, **options)


def write(cluster, numbers):
    for n in numbers:
        declare(cluster, "events").write(sale(n), str(n % 3), timestamp=1000 + n)
        declare(cluster, "latest", table=True).write(sale(n), str(n % 4), timestamp=1000 + n)


@pytest.mark.parametrize("source", ["events", pytest.param("chained", marks=pytest.mark.long)])
@pytest.mark.parametrize("form", QUERIES)
def test_result_equals_that_of_the_pull_query_after_a_restart(tmp_path, form, source):
    statement = QUERIES[form].replace("sales", source)
    with streamlog.open(tmp_path, sync="off") as cluster:
        for n, key in enumerate("xy"):
            declare(cluster, "shops", table=True).write(sale(n), key, timestamp=1)
        write(cluster, range(3))
        for name in filter(statement.__contains__, ["copies", "chained"]):
            cluster.sql(f"CREATE STREAM {name} AS SELECT * FROM events")
        cluster.sql(f"CREATE {statement.replace(' ', ' result ', 1)}")
        cluster.sql.run(stop_at_end=True)
    with streamlog.open(tmp_path, sync="off") as cluster:
        write(cluster, range(3, 6))
        expected, found = cluster.sql(statement.partition(" AS ")[2]), cluster.sql("SELECT * FROM result")
        assert sorted(map(repr, found)) == sorted(map(repr, expected))
        assert not found.warnings
        records = committed(cluster, "result")
    times = re.findall(rb'\d\d:(\d\d):\d\d[.\d]*(.*?)"', b"".join(record.value or b"" for record in records))
    assert set(times) - {(b"00", b"")} == {(b"30", b"Z")}
    assert not any(re.search(rb":00[.\d]*[Z+]", record.key or b"") for record in records)


def test_equal_decimals_are_one_group_without_trailing_zeros():
    with streamlog.open(":memory:") as cluster:
        lines = cluster.declare_topic("t", value=Line, partitions=2)
        for price in ("85.50", "85.500"):
            lines.write(Line(Decimal(price), datetime(2026, 1, 1)))
        groups = "SELECT price, COUNT(*) AS n FROM t GROUP BY price"
        cluster.sql(f"CREATE TABLE v AS SELECT price, price * 2 AS twice, n FROM ({groups})")
        assert list(map(repr, cluster.sql("SELECT * FROM v"))) == [
            "Row(price=Decimal('85.5'), twice=Decimal('171.0'), n=2)"
        ]


def test_zone_does_not_select_one_of_two_ambiguous_local_times():
    with streamlog.open(":memory:") as cluster:
        cluster.declare_topic("t", value=Line, partitions=2).write(
            Line(Decimal(1), datetime(2026, 10, 25, 4, 30, tzinfo=EAST))
        )
        cluster.sql("CREATE STREAM s AS SELECT CONVERT_TZ(due, 'Europe/Oslo', 'UTC') AS due FROM t")
        assert cluster.sql("SELECT due FROM s")[0].due == datetime(2026, 10, 25, 0, 30)


def test_database_sink_gets_naive_times(tmp_path):
    with streamlog.open(":memory:") as cluster:
        write(cluster, [1, 2])
        cluster.sql("CREATE STREAM result AS SELECT paid FROM events")
        with connectors.Worker(cluster) as worker:
            worker.sink("copy", connectors.sql(f"sqlite:///{tmp_path}/copy.db"), ["result"])
            worker.run(stop_at_end=True)
    with closing(sqlite3.connect(tmp_path / "copy.db")) as database:
        times = sorted(database.execute("SELECT paid FROM result"))
    assert times == [("2026-01-01 10:30:00.000500",), ("2026-02-01 02:00:00.000000",)]
