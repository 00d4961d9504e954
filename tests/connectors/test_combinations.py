"""Every reader and sink gets the exact values from every source.

`tests/integration/connectors/test_combinations_servers.py` adds change data capture and database servers.
"""

import csv
import gzip
import json
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path

import pytest

from streamlog import Streams, col, connectors, max_
from tests.connectors.combinations import COLUMNS, EXACT, JSON, LINES, SOURCES, Topic, filled, parquet
from tests.connectors.databases.helpers import engine_for, sa
from tests.connectors.http_server import serving


@pytest.fixture(scope="module", params=SOURCES)
def topic(request, tmp_path_factory) -> Iterator[Topic]:
    with filled(SOURCES[request.param], tmp_path_factory.mktemp("source")) as topic:
        yield topic


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/copy.db"


def test_pull_query(topic: Topic) -> None:
    topic.check(topic.query("t"), topic.source.typed)
    topic.check(topic.query("t WHERE pid > 9 AND time > '2026-01-06'"), topic.source.typed[1:])


def test_sql_table(topic: Topic) -> None:
    if topic.has_lines:  # they have no keys
        definition = "AS SELECT pid, MAX(message) AS message, MAX(time) AS time FROM t GROUP BY pid"
    else:
        definition = "(pid INT PRIMARY KEY, message STRING, time TIMESTAMP, price DECIMAL(10, 2)) WITH (kafka_topic='t')"
    if topic.source is SOURCES["http"]:  # a feed expires by default, which a table would warn of
        topic.cluster.topic("t").alter_config(cleanup_policy="compact")
    topic.cluster.sql(f"CREATE TABLE latest {definition}")
    expected = [row[: len(topic.columns)] for row in EXACT]
    topic.check(topic.query("latest"), expected)
    topic.check(topic.query("latest WHERE pid = 10"), expected[1:])
    topic.cluster.sql("DROP TABLE latest")  # sinks would use its types


def test_stream(topic: Topic) -> None:
    app, seen = Streams(topic.cluster, "app"), []
    if topic.has_lines:
        app.stream("t", value="str").peek(seen.append)
        app.run(stop_at_end=True)
        assert sorted(seen) == LINES
        return
    rows = app.stream("t", value="json").filter(col.pid > 9).filter(col.time > "2026-01-06")
    rows.group_by(col.message).aggregate("last", **{name: max_(col[name]) for name in COLUMNS})
    app.run(stop_at_end=True)
    pid, message, time, price = topic.source.indexed[1]
    price = (
        Decimal(price) if isinstance(price, str) else price
    )  # SQL has the type of a decimal that is a string.
    topic.check(app.store("last").values(), [(pid, message, time, price)])


@pytest.mark.filterwarnings("ignore:Dialect sqlite")
def test_database_sink(topic: Topic, url: str) -> None:
    topic.export("database", connectors.sql(url))
    engine = engine_for(url)
    with engine.connect() as connection:
        table = sa.Table("t", sa.MetaData(), autoload_with=connection)
        for column in table.columns:
            if isinstance(column.type, sa.Float):
                column.type.asdecimal = False  # SQLAlchemy's default differs for MySQL
        rows = connection.execute(table.select()).mappings().all()
    engine.dispose()
    topic.check(rows, topic.source.typed)
    assert table.primary_key.columns.keys() == topic.source.primary_key


def test_parquet_sink(topic: Topic, tmp_path: Path) -> None:
    topic.export("parquet", connectors.parquet(tmp_path, file_records_max=1))
    topic.check(parquet.read_table(tmp_path).to_pylist(), topic.source.typed)


def test_json_lines_sink(topic: Topic, tmp_path: Path) -> None:
    topic.export("jsonl", connectors.file(tmp_path / "a.jsonl"))
    topic.check(map(json.loads, (tmp_path / "a.jsonl").read_bytes().splitlines()), topic.source.plain)


def test_csv_sink(topic: Topic, tmp_path: Path) -> None:
    topic.export("csv", connectors.file(tmp_path / "a.csv.gz"))
    with gzip.open(tmp_path / "a.csv.gz", "rt", encoding="utf-8", newline="") as file:
        rows = [
            {**row, "price": row.get("price", "").replace("19.90", "19.9")} for row in csv.DictReader(file)
        ]
    expected = [row[: len(topic.columns)] for row in JSON]
    topic.check(rows, [tuple(str(value or "") for value in row) for row in expected])


def test_search_sink(topic: Topic) -> None:
    with serving(lambda _: (200, {}, b'{"errors":false,"items":[]}')) as server:
        topic.export("search", connectors.search(f"{server.url}/t"))
    topic.check(map(json.loads, b"".join(server.bodies).splitlines()[1::2]), topic.source.indexed)


def test_webhook_sink(topic: Topic) -> None:
    with serving() as server:
        topic.export("webhook", connectors.webhook(server.url))
    topic.check(map(json.loads, server.bodies), topic.source.plain)
