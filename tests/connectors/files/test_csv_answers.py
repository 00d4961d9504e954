"""SQL over a loaded CSV file gives DuckDB's answers without casts, however the file spells its values."""

import csv
import random
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import connectors

duckdb = pytest.importorskip("duckdb")

SPELLINGS = {
    "plain": (",", "{:.2f}", {}, "%Y-%m-%d"),
    "american": (",", "${:,.2f}", {}, "%m/%d/%Y"),
    "german": (";", "{:,.2f}", str.maketrans(",.", ".,"), "%d.%m.%Y"),
}


def write(path: Path, spelling: str) -> None:
    delimiter, number, marks, day = SPELLINGS[spelling]
    generator = random.Random(7)
    with path.open("w", newline="") as file:
        writer = csv.writer(file, delimiter=delimiter)
        writer.writerow(["code", "price", "quantity", "sold"])
        for row in range(200):
            price = number.format(generator.randrange(10 ** generator.randint(1, 8)) / 4).translate(marks)
            sold = date(2020, 1, 1) + timedelta(days=generator.randrange(1500))
            writer.writerow(
                [f"{row:03}", price, generator.randint(-5, 2000) if row % 9 else "", f"{sold:{day}}"]
            )


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_aggregates_and_order_match_duckdb(tmp_path: Path, spelling: str) -> None:
    write(tmp_path / "reference.csv", "plain")
    write(tmp_path / "orders.csv", spelling)
    queries = ["SELECT COUNT(*), COUNT(quantity), SUM(price), SUM(quantity) FROM orders"]
    for name in ("code", "price", "quantity", "sold"):
        queries.append(f"SELECT MIN({name}), MAX({name}) FROM orders")
        queries.append(f"SELECT {name} FROM orders WHERE {name} IS NOT NULL ORDER BY {name} DESC")
    with streamlog.open(tmp_path / "data") as cluster, duckdb.connect() as reference:
        reference.execute("CREATE TABLE orders AS FROM read_csv(?)", [str(tmp_path / "reference.csv")])
        with connectors.Worker(cluster) as worker:
            worker.source("orders", connectors.files(tmp_path / "orders.csv", format="csv"), to="orders")
            worker.run(stop_at_end=True)
        for query in queries:
            found: list[Any] = [tuple(row) for row in cluster.sql(query)]
            assert found == reference.execute(query).fetchall(), query
