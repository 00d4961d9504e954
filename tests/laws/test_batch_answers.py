"""Law 11 for streams and SQL: with default options, a live result equals the batch answer, or a call has raised.

A history writes random records in a random order, with NULLs and missing keys, and restarts the program in between.
It edits the program once. Records in a late topic or in the dead letters are set aside, and DuckDB does not get them.
Run it with `-s` to see the shares of the histories that raised and of the records that were set aside.
"""

import json
import random
import time
from collections import Counter

import pytest

import streamlog
from streamlog.errors import StreamlogError, TopologyChangedError
from tests.laws.random_programs import HOUR, Pairing, Sale, application, random_program

duckdb = pytest.importorskip("duckdb")

STAGES = 3
RECORDS = 30
"""The number of records in each stage."""


def declare(cluster):
    sizes = {"sales": 3, "refunds": 2}
    return {
        **{name: cluster.declare_topic(name, key=str, value=Sale, partitions=sizes[name]) for name in sizes},
        "stock": cluster.declare_topic("stock", key=int, value=Sale, table=True, partitions=2),
        "chosen": cluster.declare_topic("chosen", key=int, value=Sale, table=True, partitions=2),
        "pairs": cluster.declare_topic("pairs", key=int, value=list[int], partitions=2),
    }


class History:
    """The input that has been written, and the program that runs on it."""

    def __init__(self, seed, is_sql):
        self.rng = rng = random.Random(f"{seed} {is_sql}")
        self.is_sql = is_sql
        self.program = random_program(rng, is_sql)
        self.start_ms = (int(time.time() * 1000) // (24 * HOUR) - 9) * 24 * HOUR
        self.keys = ["ann", "bob", "eve", *[None] * (rng.random() < 0.4)]
        self.streams = {"sales": [], "refunds": []}
        self.stock = {}
        self.count = 0
        self.has_raised = False

    def write(self, topics):
        rng = self.rng
        for _ in range(RECORDS):
            self.count += 1
            sale = Sale(
                self.count,
                rng.choice([*"xyz", None]),
                rng.choice([1, 2, 3, None]),
                rng.choice([*range(10), None]),
            )
            name = rng.choice(["sales", "sales", "refunds", "stock"])
            if name == "stock":
                key = rng.randint(1, 5)
                self.stock[key] = sale if rng.random() < 0.75 else None
                topics[name].write(self.stock[key], key=key)
                continue
            # Time advances by up to a week. Most records are a little out of order, and some by hours or days.
            delay_ms = rng.randrange(rng.choices([1_000, 8 * HOUR, 72 * HOUR], [6, 3, 1])[0])
            key, time_ms = rng.choice(self.keys), self.start_ms + self.count * HOUR - delay_ms
            self.streams[name].append((key, time_ms, sale))
            topics[name].write(sale, key=key, timestamp=time_ms)

    def run(self, cluster, topics):
        """Process the input, and return the rows of the result."""
        program = self.program
        if self.is_sql:
            cluster.sql(f"CREATE OR REPLACE {program.kind} result AS {program.query()}")
            return list(map(tuple, cluster.sql(f"SELECT {program.selected()} FROM result")))
        app = application(cluster, topics, program)
        try:
            app.run(stop_at_end=True)
        except TopologyChangedError as error:
            assert 'app.reset("result")' in str(error).replace("'", '"')
            self.has_raised = True
            app.reset("result")
            app.run(stop_at_end=True)
        return program.rows(app, topics)

    def batch_answer(self, database, set_aside):
        def rows_of(entries):
            return [{"key": key, "ms": time_ms, **vars(sale)} for key, time_ms, sale in entries if sale]

        tables = {**self.streams, "stock": [(key, 0, sale) for key, sale in self.stock.items()]}
        for name, entries in tables.items():
            columns = dict.fromkeys(["ms", "id", "item", "cents"], "BIGINT")
            columns |= {"shop": "VARCHAR", "key": "BIGINT" if name == "stock" else "VARCHAR"}
            rows = f"from_json(?, '{json.dumps([columns])}')"
            database.execute(
                f"CREATE OR REPLACE TABLE {name} AS SELECT unnest({rows}, recursive := true)",
                [json.dumps([row for row in rows_of(entries) if row["id"] not in set_aside])],
            )
        return database.execute(self.program.batch_query()).fetchall()


def ids_set_aside(cluster):
    names = [name for name in cluster.topics if name.endswith(("late", "dead", "dead-letters"))]
    return {json.loads(record.value)["id"] for name in names for record in cluster.topic(name).read()}


def check_history(path, database, seed, is_sql):
    """Return whether a call has raised, the number of records that were set aside, and the number of all."""
    history = History(seed, is_sql)
    edited_stage = history.rng.randrange(1, STAGES)
    set_aside = set()
    for stage in range(STAGES):
        with streamlog.open(path, sync="off") as cluster:
            topics = declare(cluster)
            for _ in range(history.rng.randint(1, 2)):
                history.write(topics)
                if stage == edited_stage:
                    history.program, edited_stage = history.program.edited(history.rng), None
                try:
                    rows = history.run(cluster, topics)
                except StreamlogError as error:
                    assert getattr(history.program, "group", "") == "key" and "rekey" in str(error), (
                        seed,
                        error,
                    )
                    return True, 0, history.count
                set_aside = ids_set_aside(cluster)
                if isinstance(history.program, Pairing):  # a late record may have found some of its partners
                    rows = [row for row in rows if set_aside.isdisjoint(row)]
                expected = history.batch_answer(database, set_aside)
                assert Counter(rows) == Counter(expected), (seed, stage, history.program)
    return history.has_raised, len(set_aside), history.count


@pytest.mark.parametrize("seeds", [range(16), pytest.param(range(16, 300), marks=pytest.mark.long)], ids=str)
@pytest.mark.parametrize("is_sql", [False, True], ids=["python", "sql"])
def test_live_result_equals_the_batch_answer(tmp_path, warned, seeds, is_sql):
    with duckdb.connect() as database:
        outcomes = [check_history(tmp_path / str(seed), database, seed, is_sql) for seed in seeds]
    raised, set_aside, records = map(sum, zip(*outcomes, strict=True))
    print(
        f"{raised / len(seeds):.1%} of the histories raised, and {set_aside / records:.2%} of the records were set aside"
    )
    assert raised <= 0.2 * len(seeds) and set_aside <= 0.02 * records
    # The application reports the records that it sets aside, and so does a SELECT from a query's result.
    notices = "late-records", "they are in result-late"
    assert not [message for message in warned.take() if not any(notice in message for notice in notices)]
