"""The columns, cuts and readers of law 7, and its comparison with the import of one file."""

import csv
import json
import random
import warnings
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import pytest

from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import run


class Column(NamedTuple):
    """A column that has its usual cells, apart from one stretch of rows."""

    usual: list
    stretch: list
    earlier_values: dict | None = None
    """If one file makes the column text, the value that each cell may keep from an earlier type."""
    format: str = "csv"


COLUMNS = {
    "markers": Column(["9.5", "12.50", "NULL"], ["NULL", "n/a"]),
    "blanks": Column(["9.5", "12.5"], [""]),
    "blanks_and_markers": Column(["3", "4"], ["", "", "-"]),
    "integers": Column(["9.5", "12"], ["12", "7"]),
    "decimal_commas": Column(["9,5", "1.200,25", "12"], ["12", "NA"]),
    "only_no": Column(["YES", "NO"], ["NO"]),
    "only_true": Column(["true", "false", "NULL"], ["true", "NULL"]),
    "countries": Column(["SE", "NO", "NA"], ["NO", "NA"]),
    "answers": Column(["YES", "MAYBE", "LATER"], ["YES"]),
    "no_dates": Column(["2026-03-01", "NA"], ["NA"]),
    "day_first": Column(["25/03/2026", "01/02/2026"], ["01/02/2026", "03/04/2026"]),
    "month_first": Column(["03/25/2026", "01/02/2026"], ["01/02/2026", ""]),
    "times_of_day": Column(["2026-03-01 10:30:00", "2026-03-01"], ["2026-03-01"]),
    "remark": Column(["4.50", "25", "NA"], ["4.50", "25", "unread"], {"4.50": 4.5, "25": 25, "NA": None}),
    "third_answer": Column(["YES", "NO"], ["YES", "unknown"], {"YES": True, "NO": False}),
    "codes": Column(["A7", "120", ""], ["120", "35"], {"120": 120, "35": 35}),
    "postal_codes": Column(["10115", "01067"], ["10115"], {"10115": 10115}),
    "json_nulls": Column([4.5, None], [None], format="json"),
    "json_integers": Column([4.5, 3], [3], format="json"),
    "json_text": Column([4.5, 3, 2.0], [3, "unrated"], {4.5: 4.5, 3: 3, 2.0: 2.0}, "json"),
    "json_booleans": Column([True, False], [True, "unknown"], {True: True, False: False}, "json"),
}


def single_rows(generator):
    return 3, list(range(1, 9))


def few_files(generator):
    return 8, [generator.choice([8, 16]), *generator.sample(range(1, 24), 2)]


def around_record_1000(generator):
    size = generator.randint(999, 1002)
    return size, [size, 2 * size, generator.randint(997, 1003)]


CUTS = {cut.__name__: cut for cut in (single_rows, few_files, around_record_1000)}
"""Each returns the length of a third of the table, and the rows that start a file."""
STRETCHES = {"first": 0, "middle": 1, "last": 2}


class Reader:
    """A way to read the values of the column `x` by `id`."""

    def sink(self, topic):
        return None


class Sql(Reader):
    def read(self, cluster, topic):
        return dict(map(tuple, cluster.sql(f"SELECT id, x FROM {topic}")))


class Arrow(Reader):
    def read(self, cluster, topic):
        pytest.importorskip("pyarrow")
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".*(remain strings|has become text)")
            return _by_id(cluster.topic(topic).to_arrow())


class Database(Reader):
    def __init__(self, url):
        self.url = url

    def sink(self, topic):
        return connectors.sql(self.url, auto_evolve=True)

    def read(self, cluster, topic):
        rows = run(self.url, f"SELECT id, x FROM {topic}")
        return {number: float(value) if isinstance(value, Decimal) else value for number, value in rows}


class Parquet(Reader):
    def sink(self, topic):
        return connectors.parquet(f"{topic}-lake")

    def read(self, cluster, topic):
        return _by_id(pytest.importorskip("pyarrow.parquet").read_table(f"{topic}-lake"))


READERS = {"sql": Sql(), "arrow": Arrow(), "sqlite": Database("sqlite:///copy.db"), "parquet": Parquet()}


def _by_id(table):
    return dict(zip(table["id"].to_pylist(), table["x"].to_pylist(), strict=True))


def write_rows(path, rows, format="csv"):
    """Append pairs of `id` and `x` to a file."""
    path.parent.mkdir(exist_ok=True)
    header = [] if path.exists() else [("id", "x")]
    with path.open("a", newline="") as file:
        if format == "csv":
            csv.writer(file).writerows([*header, *rows])
        else:
            file.writelines(json.dumps({"id": number, "x": cell}) + "\n" for number, cell in rows)


def run_import(cluster, topic, reader, format="csv", **options):
    """Copy the new rows of the directory that is named like the topic, and then run the reader's sink."""
    cluster.create_topic(topic, partitions=2, retention_ms=-1, exist_ok=True)
    with connectors.Worker(cluster) as worker:
        worker.source(f"{topic}-in", connectors.files(f"{topic}/", format=format, **options), to=topic)
        worker.run(stop_at_end=True)
    if sink := reader.sink(topic):
        with connectors.Worker(cluster) as worker:
            worker.sink(f"{topic}-out", sink, [topic])
            worker.run(stop_at_end=True)


def check_instalments(cluster, column, cut, stretch, reader, seed, caplog):
    """Import a table in random parts and as one file, and compare what a reader gets."""
    generator = random.Random(seed)
    size, starts = cut(generator)
    cells = []
    for third in range(3):
        choices = column.stretch if third == stretch else column.usual
        cells += generator.sample((choices * size)[:size], size)
    rows = list(enumerate(cells))
    key = generator.choice([None, "id"])
    file_number = 0
    for start, end in pairwise(sorted({0, *starts, len(rows)})):
        file_number += generator.random() < 0.8  # otherwise the last file grows
        write_rows(Path(f"daily/part-{file_number}"), rows[start:end], column.format)
        if end == len(rows) or generator.random() < 0.8:  # otherwise a run reads several files
            try:
                run_import(cluster, "daily", reader, column.format, key=key)
            except ConnectorError as error:  # such a file is read once a later one has shown the order
                assert "ambiguous dates" in str(error) and end < len(rows)
    daily = reader.read(cluster, "daily")
    assert "before a file decided its type" not in caplog.text

    write_rows(Path("whole/table"), rows, column.format)
    run_import(cluster, "whole", reader, column.format, key=key)
    whole = reader.read(cluster, "whole")
    assert len(daily) == len(whole) == len(rows)
    first_values = {}
    for number, cell in rows:
        assert daily[number] == first_values.setdefault(cell, daily[number]), f"equal cells differ: {cell!r}"
        earlier_value = (column.earlier_values or {}).get(cell, whole[number])
        assert daily[number] in (whole[number], earlier_value), f"row {number} has {cell!r}"
