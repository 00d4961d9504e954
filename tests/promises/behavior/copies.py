"""Programs that import and export declared topics."""

import json
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path

from streamlog import Cluster, Record, connectors
from tests.promises.archives import START_MS, execute
from tests.promises.behavior import shop
from tests.promises.behavior.observations import Results, outcome, stored
from tests.promises.behavior.shop import Deposit, Withdrawal, declare
from tests.support.extras import HAS_ARROW

if HAS_ARROW:
    import pyarrow.parquet


@dataclass
class Product:
    id: int
    title: str
    price: Decimal
    added: date


def sinks(cluster: Cluster, round_number: int) -> Results:
    """Export events, a table and a union. Each sink keeps its columns and types, and resumes."""
    orders, payments, customers = shop.fill(cluster, round_number)
    transfers = declare(cluster, "transfers", Deposit | Withdrawal)
    transfers.write(
        [Deposit(Decimal("9.50")), Withdrawal(Decimal("2.00"), "rent")][round_number],
        key="ann",
        timestamp=START_MS,
    )
    topics, received = (orders, customers, transfers), []
    with connectors.Worker(cluster) as worker:
        worker.sink("function", lambda records: received.extend(records), payments)
        for topic in topics:
            worker.sink(f"{topic.name}-sql", connectors.sql(f"sqlite:///{topic.name}.db"), topic)
            if HAS_ARROW:
                worker.sink(f"{topic.name}-parquet", connectors.parquet(f"{topic.name}/"), topic)
            for suffix in ("csv", "jsonl"):
                worker.sink(
                    f"{topic.name}-{suffix}", connectors.file(f"{topic.name}.{suffix}", format=suffix), topic
                )
        worker.run(stop_at_end=True)
    yield "function", received
    for name in (topic.name for topic in topics):
        yield f"{name} SQLite columns", execute(f"{name}.db", f"PRAGMA table_info({name})")
        yield f"{name} SQLite rows", execute(f"{name}.db", f"SELECT * FROM {name}")
        for suffix in ("csv", "jsonl"):
            yield f"{name} {suffix}", Path(f"{name}.{suffix}").read_text(encoding="utf-8").splitlines()
        if HAS_ARROW:
            table = pyarrow.parquet.read_table(name)
            yield f"{name} Parquet types", {column.name: str(column.type) for column in table.schema}
            yield f"{name} parquet", table.to_pylist()
    if round_number == 1:
        customers.write(shop.customer(1), key=shop.CUSTOMER_IDS[0], timestamp=START_MS)
        yield from export_update(cluster)


def export_update(cluster: Cluster) -> Results:
    """Run each sink of the table alone, because a failure would stop the worker's other connectors."""
    targets = {"sql": connectors.sql("sqlite:///customers.db")}
    targets |= {suffix: connectors.file(f"customers.{suffix}", format=suffix) for suffix in ("csv", "jsonl")}
    if HAS_ARROW:
        targets["parquet"] = connectors.parquet("customers/")
    for kind, target in targets.items():
        with connectors.Worker(cluster) as worker:
            worker.sink(f"customers-{kind}", target, "customers")
            yield f"update {kind}", outcome(worker.run, stop_at_end=True)
    yield "updated sql", execute("customers.db", "SELECT * FROM customers")
    for suffix in ("csv", "jsonl"):
        yield f"updated {suffix}", Path(f"customers.{suffix}").read_text(encoding="utf-8").splitlines()
    if HAS_ARROW:
        yield "updated parquet", pyarrow.parquet.read_table("customers").to_pylist()


def sources(cluster: Cluster, round_number: int) -> Results:
    """Import into declared and undeclared topics. A row that the class cannot read stops its connector."""
    rows = [
        [(1, "tea", 9.5, "2026-01-05", "a"), (2, "jam", 100.25, "2026-01-06", "b")],
        [(3, "rye", 20.5, "2026-01-07", "a"), (4, "oil", None, "2026-01-08", "b")],
    ][round_number]
    columns = ("id", "title", "price", "added", "shelf")
    objects = [dict(zip(columns, row, strict=True)) for row in rows]
    Path(f"{round_number}.jsonl").write_bytes("".join(json.dumps(row) + "\n" for row in objects).encode())
    Path(f"{round_number}.csv").write_bytes(
        "".join(",".join(str(cell or "") for cell in row) + "\n" for row in [columns, *rows]).encode()
    )
    execute(
        "shop.db",
        "CREATE TABLE IF NOT EXISTS products "
        "(id INTEGER PRIMARY KEY, title TEXT, price NUMERIC(8, 2), added DATE, shelf TEXT)",
    )
    execute("shop.db", f"INSERT INTO products VALUES {', '.join(map(str, rows)).replace('None', 'NULL')}")

    def function(position: dict[str, int] | None):
        if position != {"round": round_number}:
            yield (
                [Record(key=b"%d" % row[0], value=Product(*row[:4])) for row in rows[:1]],
                {"round": round_number},
            )

    factories = {
        "csv": lambda: connectors.files("*.csv", format="csv"),
        "keyed": lambda: connectors.files("*.csv", format="csv", key="id"),
        "jsonl": lambda: connectors.files("*.jsonl", format="json", key="id"),
        "tables": lambda: connectors.tables("sqlite:///shop.db", "products"),
        "query": lambda: connectors.query("sqlite:///shop.db", "products", settle_ms=0),
    }
    with connectors.Worker(cluster) as worker:
        worker.source("function", function, to=declare(cluster, "function", Product, bytes))
        for name, factory in factories.items():
            worker.source(f"plain_{name}", factory(), to=f"plain_{name}")
        worker.run(stop_at_end=True)
    for name, factory in factories.items():
        with connectors.Worker(cluster) as worker:  # A failure would stop the worker's other connectors.
            worker.source(
                f"declared_{name}", factory(), to=declare(cluster, f"declared_{name}", Product, bytes)
            )
            if (error := outcome(worker.run, stop_at_end=True)) != "accepted":
                yield f"declared_{name} error", error
    for name in ("function", *(f"{kind}_{name}" for kind in ("plain", "declared") for name in factories)):
        yield f"{name} bytes", [(record.key, record.value) for record in stored(cluster, name)]
        yield f"{name} in SQL", list(cluster.sql(f'SELECT * FROM "{name}"'))
        # Only a topic that this release creates for files gets a larger size limit.
        options = cluster.topic(name).config_overrides.items()
        yield f"{name} options", [option for option in options if option[0] != "max.message.bytes"]
