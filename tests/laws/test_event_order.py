"""Law 11 for event time: with default options, a window counts every record, in whatever order they arrive.

A record that is too late under a default limit is in the topic NAME-late instead.
"""

import random
from collections import Counter
from dataclasses import dataclass

import pytest

from streamlog import Streams, col, count_distinct, hopping, session, tumbling
from streamlog.client.services.internals import runtime_of
from streamlog.streams.tasks import window_archive
from streamlog.testing import read_records
from tests.laws.cells import cells
from tests.streams.scenes import DAY, HOUR, KEYS, MINUTE, START


@dataclass
class Sale:
    shop: str
    at: int


def days(sales):
    return Counter((sale.shop, sale.at - sale.at % DAY) for sale in sales)


def overlapping(sales):
    return Counter((sale.shop, sale.at - sale.at % DAY - back) for sale in sales for back in (0, DAY))


def visits(sales):
    """The sales of a day are within an hour of each other."""
    firsts = {}
    for sale in sorted(sales, key=lambda sale: sale.at):
        firsts.setdefault((sale.shop, sale.at - sale.at % DAY), sale.at)
    return {(shop, firsts[shop, day]): count for (shop, day), count in days(sales).items()}


class Application:
    def __init__(self, windows, expected=days, *, is_moved=False, is_final=False, aggregate=None, **options):
        self.windows, self.expected, self.is_final = windows, expected, is_final
        self._is_moved, self._aggregate, self._options = is_moved, aggregate, options

    def __call__(self, cluster, sales):
        app = Streams(cluster, "totals", **self._options)
        stream = app.stream(sales)
        windowed = (stream.group_by(col.shop) if self._is_moved else stream.group_by_key()).window(
            self.windows
        )
        table = windowed.count("n") if self._aggregate is None else windowed.aggregate("n", self._aggregate)
        (table.emit("final") if self.is_final else table).to("out")
        app.run(stop_at_end=True)
        records = {record.key.decode(): record.value for record in read_records(cluster, "out")}
        found = {
            (key[0], int(key[2:].partition("-")[0])): int(n) for key, n in records.items() if n is not None
        }
        if isinstance(self.windows, type(tumbling("1d"))) and not (self.is_final or self.windows.has_keep):
            assert {(key, window.start_ms): window.value for key, window in app.store("n").items()} == found
        return found


class Query:
    expected = staticmethod(days)

    def __init__(self, select, is_final=False):
        self._select, self.is_final = select, is_final

    def __call__(self, cluster, sales):
        cluster.sql(f"CREATE TABLE IF NOT EXISTS totals AS {self._select}; RESUME totals")
        found = {(shop, start): n for shop, start, n in cluster.sql("SELECT shop, first, n FROM totals")}
        cluster.sql("PAUSE totals")
        return found


DAILY = (
    "SELECT shop, WINDOWSTART AS first, COUNT(*) AS n FROM sales WINDOW TUMBLING (SIZE 1 DAY) GROUP BY shop"
)
NESTED = (
    "SELECT shop, UNIX_TIMESTAMP(window_start) AS first, COUNT(*) AS n "
    "FROM TABLE(TUMBLE(TABLE sales, DESCRIPTOR(ROWTIME), INTERVAL '1' DAY)) GROUP BY shop, window_start, window_end"
)
LASTING = {
    "tumbling": Application(tumbling("1d")),
    "moved": Application(tumbling("1d"), is_moved=True),
    "calendar": Application(tumbling("1d", timezone="UTC"), is_moved=True),
    "hopping": Application(hopping("2d", "1d"), overlapping),
    "distinct": Application(tumbling("1d"), aggregate=count_distinct(col.at), is_moved=True),
    "disk": Application(tumbling("1d"), store="disk"),
    "sql": Query(DAILY),
    "sql_nested": Query(NESTED),
}
LIMITED = {
    "final": Application(tumbling("1d"), is_final=True),
    "final_moved": Application(tumbling("1d"), is_final=True, is_moved=True),
    "session": Application(session("2h"), visits),
    "session_moved": Application(session("2h"), visits, is_moved=True),
    "session_final": Application(session("2h"), visits, is_final=True),
    "sql_final": Query(f"{DAILY} EMIT FINAL", is_final=True),
}
SALES = [Sale(shop, START + day * DAY + n * MINUTE) for day in range(6) for n in range(3) for shop in KEYS]
LAST = [Sale(shop, START + 9 * DAY) for shop in KEYS]
"""These close the windows of all others."""
ORDERS = {
    "in_order": SALES,
    "shop_by_shop": sorted(SALES, key=lambda sale: sale.shop),
    "reversed": SALES[::-1],
    "shuffled": random.Random(1).sample(SALES, len(SALES)),
}


def write(cluster, sales):
    topic = cluster.declare_topic("sales", key=str, value=Sale, partitions=2)
    topic.alter_config({"message.timestamp.after.max.ms": 2**62})
    with cluster.producer() as producer:
        for sale in sales:
            producer.send(topic, sale, key=sale.shop, timestamp=sale.at)
    return topic


def has_directory(program, backend, **_):
    return (program, backend) != ("disk", "kafka")


def late_notice(warned):
    messages = warned.take()
    assert all("too late" in message for message in messages)
    return " ".join(messages)


def expected(program, sales):
    return dict(program.expected(sales if program.is_final else sales + LAST))


@cells(program=LASTING | LIMITED, order=ORDERS, sample=28, where=has_directory)
def test_no_existing_record_is_late(cluster, program, order):
    assert program(cluster, write(cluster, order + LAST)) == expected(program, order)
    assert "totals-late" not in cluster.topics


@cells(program=LASTING, order=ORDERS, sample=16, where=has_directory)
def test_windows_take_late_records_across_restarts(cluster, program, order, monkeypatch):
    monkeypatch.setattr(window_archive, "BLOCK_ENTRIES", 1)  # blocks are split as the windows grow
    program(cluster, write(cluster, LAST + order[:30]))
    assert program(cluster, write(cluster, order[30:])) == expected(program, order)


@cells(program=LIMITED | {"kept": Application(tumbling("1d", keep="1d"), is_moved=True)})
def test_record_that_is_too_late_is_set_aside(cluster, program, warned):
    program(cluster, write(cluster, SALES + LAST))
    topic = write(cluster, [Sale("a", START + HOUR)])
    for _ in range(2):
        assert program(cluster, topic) == expected(program, SALES)
    (late,) = read_records(cluster, "totals-late")
    assert (late.key, late.value, late.timestamp) == (
        b"a",
        b'{"shop":"a","at":%d}' % (START + HOUR),
        START + HOUR,
    )
    assert "'totals-late'" in late_notice(warned)


@pytest.mark.parametrize("is_moved", [False, True])
def test_explicit_grace_period_drops_with_a_notice(cluster, is_moved, warned):
    program = Application(tumbling("1d", grace="1h"), is_moved=is_moved)
    assert program(cluster, write(cluster, [*SALES, *LAST, Sale("a", START)])) == expected(program, SALES)
    assert "totals-late" not in cluster.topics and "dropped 1 record" in late_notice(warned)


STRICT = {
    "grace": Application(tumbling("1d", grace="1h")),
    "grace_moved": Application(tumbling("1d", grace="1h", keep="7d"), is_moved=True),
    "grace_session": Application(session("2h", grace="1h"), visits),
}


@cells(program=STRICT | LIMITED | {"tumbling": LASTING["tumbling"]}, restarts={"one_run": 0, "restart": 1})
def test_record_from_a_wrong_clock_closes_nothing(cluster, program, restarts):
    wrong = Sale("a", runtime_of(cluster).clock.wall_ms() + 365 * DAY)
    topic = write(cluster, [*SALES[:20], wrong, *SALES[20:24]])
    for _ in range(restarts):
        program(cluster, topic)
    found = program(cluster, write(cluster, SALES[24:] + LAST))
    assert found == expected(program, SALES + ([] if program.is_final else [wrong]))


@cells(how={"inner": "join", "left": "left_join"}, order=ORDERS, sample=8)
def test_join_finds_all_pairs_or_sets_the_record_aside(cluster, how, order, warned):
    def run():
        app = Streams(cluster, "pairs")
        getattr(app.stream(sales), how)(app.stream(payments), lambda sale, paid: paid, within="10s").to("out")
        app.run(stop_at_end=True)
        return sorted(int(record.value) for record in read_records(cluster, "out"))

    def pay(some):
        for sale in some:
            payments.write(sale.at, key=sale.shop, timestamp=sale.at + 1)

    sales, payments = (
        write(cluster, order + LAST),
        cluster.declare_topic("paid", key=str, value=int, partitions=2),
    )
    pay(SALES + LAST)
    assert run() == sorted(sale.at for sale in SALES + LAST)
    newer = [Sale(shop, LAST[0].at + MINUTE) for shop in KEYS]
    write(cluster, newer), pay(newer), run()
    pay([LAST[0], SALES[0]])  # a minute late, and days late
    assert run() == sorted(sale.at for sale in [*SALES, *LAST, *newer, LAST[0]])
    assert [int(record.value) for record in read_records(cluster, "pairs-late")] == [START]
    assert late_notice(warned)


@cells(order=ORDERS)
def test_over_sorts_the_existing_rows_and_sets_later_ones_aside(cluster, order, warned):
    write(cluster, order + LAST)
    over = "COUNT(*) OVER (PARTITION BY shop ORDER BY ROWTIME ROWS UNBOUNDED PRECEDING)"
    cluster.sql(f"CREATE STREAM running AS SELECT shop, at, {over} AS n FROM sales")
    numbers = {(row.shop, row.at): row.n for row in cluster.sql("SELECT * FROM running")}
    assert numbers == {(sale.shop, sale.at): 1 + n // len(KEYS) for n, sale in enumerate(SALES + LAST)}
    write(cluster, [Sale("a", START + HOUR)])
    rows = cluster.sql("SELECT * FROM running")
    assert len(list(rows)) == len(numbers) and "running-late" in rows.warnings[0].message
    assert [record.timestamp for record in read_records(cluster, "running-late")] == [START + HOUR]
    assert late_notice(warned)
