"""Each type of key and column goes from each writer to each reader, in a process that lacks the class."""

import enum
import pickle
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import asdict, dataclass
from datetime import date, datetime, time
from decimal import Decimal
from uuid import UUID

import pydantic
import pytest

import streamlog
from streamlog import Streams, connectors, serde
from tests.support.named_warnings import warnings_as_errors


class Color(enum.Enum):
    RED = "red"


@dataclass
class Row:
    flag: bool = True
    number: int = 2**53 + 1
    ratio: float = 0.5
    price: Decimal = Decimal("1234567890.10")
    name: str = "007"
    data: bytes = b"\x00\xff"
    day: date = date(2026, 1, 2)
    clock: time = time(3, 4, 5)
    at: datetime = datetime(2026, 1, 2, 3, 4, 5, 6)
    reference: UUID = UUID(int=1)  # noqa: RUF009
    color: Color = Color.RED
    note: str | None = None


Model = pydantic.create_model(
    "Model",
    **{name: (kind, getattr(Row, name)) for name, kind in Row.__annotations__.items() if name != "data"},
)
COLUMNS = asdict(Row()) | {"reference": str(UUID(int=1)), "color": "red"}
KEYS = {  # the format, a key, and its value without the class
    "text": (str, "007", "007"),
    "integer": (int, 42, 42),
    "int64": ("int64", 42, 42),
    "uuid": (UUID, UUID(int=2), str(UUID(int=2))),
    "date": (date, date(2026, 3, 4), date(2026, 3, 4)),
    "enum": (Color, Color.RED, "red"),
}
READERS = """
import decimal, pickle, sys
import pyarrow.parquet, sqlalchemy, streamlog
from streamlog import connectors

keys, found = pickle.load(sys.stdin.buffer), {}
with streamlog.open("data", sync="off") as cluster:
    with connectors.Worker(cluster) as worker:
        worker.sink("database", connectors.sql("sqlite:///out.db"), list(keys))
        for topic in keys:
            worker.sink(topic, connectors.parquet(f"lake/{topic}"), topic)
        worker.run(stop_at_end=True)
    with sqlalchemy.create_engine("sqlite:///out.db").connect() as database:
        for topic, (column, key) in keys.items():
            rows = cluster.sql(f"SELECT * FROM {topic} WHERE {column} = ?", key)
            found[topic, "pull"] = [dict(zip(rows.columns, row)) for row in rows]
            found[topic, "arrow"] = rows.arrow().to_pylist()
            rows = cluster.sql(f"SELECT * FROM {topic} EMIT CHANGES LIMIT 1")
            found[topic, "push"] = [dict(zip(rows.columns, row)) for row in rows]
            table = sqlalchemy.Table(topic, sqlalchemy.MetaData(), autoload_with=database)
            found[topic, "database"] = [row._asdict() for row in database.execute(table.select())]
            price = database.exec_driver_sql(f"SELECT price FROM {topic}").scalar()  # SQLAlchemy would add digits
            found[topic, "database"][0]["price"] = price if type(price) is str else decimal.Decimal(str(price))
            found[topic, "parquet"] = pyarrow.parquet.read_table(f"lake/{topic}").to_pylist()
pickle.dump(found, sys.stdout.buffer)
"""


def write_all(cluster):
    """Write one row with each writer and type of key. Return the expected row of each topic."""
    expected, app = {}, Streams(cluster, "app")
    for kind, (format, key, plain) in KEYS.items():
        table = cluster.declare_topic(f"write_{kind}", key=format, value=Row, table=True)
        table.write(Row(), key)
        with cluster.producer() as producer:
            producer.send(
                cluster.declare_topic(f"msgpack_{kind}", key=format, value=serde.msgpack(Row)), Row(), key
            )
            producer.send(cluster.declare_topic(f"model_{kind}", key=format, value=Model), Model(), key)
        store_key = {"text": "str", "int64": "int64"}.get(kind) or serde.json(format)
        cluster.event_store(f"store_{kind}", key=store_key, value=serde.json(Row)).append(key, [Row()])
        app.table(table).to(f"streams_{kind}")
        cluster.sql(f"CREATE TABLE query_{kind} AS SELECT * FROM write_{kind}; SELECT * FROM query_{kind}")
        for writer in ("write", "msgpack", "model", "store", "streams", "query"):
            expected[f"{writer}_{kind}"] = {"key": plain, **COLUMNS}
        del expected[f"model_{kind}"]["data"]  # pydantic can write only bytes that are UTF-8
    app.run(stop_at_end=True)
    return expected | import_all(cluster)


def import_all(cluster):
    row, expected = COLUMNS | {"price": Decimal("9.50")}, {}  # SQLite stores a decimal as a double
    types = (
        "BOOL",
        "INTEGER",
        "REAL",
        "DECIMAL(9,2)",
        "TEXT",
        "BLOB",
        "DATE",
        "TIME",
        "DATETIME",
        *["TEXT"] * 3,
    )
    columns = ", ".join(map(" ".join, zip(row, types, strict=True)))
    with (
        closing(sqlite3.connect("in.db", isolation_level=None)) as database,
        connectors.Worker(cluster) as worker,
    ):
        for kind in ("text", "integer", "date"):
            name = f"import_{kind}"
            expected[name] = {"id": KEYS[kind][2], **row}
            cells = [
                str(cell) if isinstance(cell, (date, time, Decimal)) else cell
                for cell in expected[name].values()
            ]
            database.execute(f"CREATE TABLE {name} (id {kind} PRIMARY KEY, {columns})")
            database.execute(f"INSERT INTO {name} VALUES ({', '.join('?' * len(cells))})", cells)
            worker.source(name, connectors.tables("sqlite:///in.db", name), to=name)
        worker.run(stop_at_end=True)
    return expected


def as_read(row, topic, reader):
    """Return a row as a reader gives it. SQL's rows have declared UUIDs as objects, and the others as strings."""
    if reader not in ("pull", "push") or topic.startswith("import_"):
        return row
    names = ("reference", "key") if topic.endswith("_uuid") else ("reference",)
    return row | {name: UUID(row[name]) for name in names}


def test_each_type_from_each_writer_to_each_reader(tmp_path, monkeypatch):
    pytest.importorskip("pyarrow")
    monkeypatch.chdir(tmp_path)
    with warnings_as_errors():
        with streamlog.open("data", sync="off", num_partitions=2) as cluster:
            expected = write_all(cluster)
        keys = {topic: next(iter(row.items())) for topic, row in expected.items()}
        done = subprocess.run([sys.executable, "-c", READERS], input=pickle.dumps(keys), capture_output=True)
        assert done.returncode == 0, done.stderr.decode()
    found = pickle.loads(done.stdout)
    assert {len(rows) for rows in found.values()} == {1}
    differences = [
        f"{topic} to {reader}: {name} is {row.get(name)!r}, not {value!r}"
        for (topic, reader), (row,) in found.items()
        for name, value in as_read(expected[topic], topic, reader).items()
        if row.get(name) != value or type(row.get(name)) is not type(value)
    ]
    differences += done.stderr.decode().splitlines()
    assert not differences, "\n".join(differences)
