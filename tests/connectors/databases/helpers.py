"""Helpers for the tests of the SQL sink and the query source."""

import json

import pytest

from streamlog import Record, connectors
from streamlog.files.column_types import HEADER

sa = pytest.importorskip("sqlalchemy")


def engine_for(url: str):
    """Return an engine on which double quotes delimit identifiers."""
    if url.startswith("mysql"):
        ansi = {"init_command": "SET sql_mode = 'ANSI_QUOTES', time_zone = '+00:00'"}
        return sa.create_engine(url.replace("mysql:", "mysql+pymysql:"), connect_args=ansi)
    return sa.create_engine(url.replace("postgresql:", "postgresql+psycopg:"))


def run(url: str, *statements: str) -> list[tuple]:
    """Execute statements in one transaction, and return the rows of the last."""
    engine = engine_for(url)
    try:
        with engine.begin() as connection:
            for statement in statements:
                result = connection.execute(sa.text(statement))
            return [tuple(row) for row in result] if result.returns_rows else []
    finally:
        engine.dispose()


def csv_row(types: dict[str, str], **cells: str | None) -> Record:
    """Return a record as the CSV reader produces it."""
    return Record(value=json.dumps(cells).encode(), headers=((HEADER, json.dumps(types).encode()),))


def send_records(cluster, topic: str, *records: Record) -> None:
    cluster.create_topic(topic, exist_ok=True)
    with cluster.producer() as producer:
        producer.send_many(topic, records)


def dead_letters(cluster) -> list[Record]:
    return list(cluster.topic("letters")[0].read()) if "letters" in cluster.topics else []


def send(cluster, topic: str, *records: tuple[bytes | None, object], partition: int | None = None) -> None:
    """Send keys and values. Values other than bytes and `None` are encoded as JSON."""
    cluster.create_topic(topic, exist_ok=True)
    with cluster.producer() as producer:
        for key, value in records:
            is_raw = value is None or isinstance(value, bytes)
            producer.send(topic, value if is_raw else json.dumps(value).encode(), key, partition=partition)


def send_in_order(cluster, *records: tuple[bytes | None, object]) -> None:
    """Send keys and values to one of the two partitions of the topic `t`."""
    if "t" not in cluster.topics:
        cluster.create_topic("t", partitions=2)
    send(cluster, "t", *records, partition=1)


def export(cluster, url: str, *topics: str, table: str | None = None, auto_evolve=False, **options) -> None:
    own = {name: options.pop(name) for name in ("key", "key_ignore", "append") if name in options}
    with connectors.Worker(cluster) as worker:
        worker.sink("export", connectors.sql(url, table, auto_evolve=auto_evolve, **own), topics, **options)
        worker.run(stop_at_end=True)


def dialect_of(url: str) -> str:
    return url.partition(":")[0]


def rejected(cluster, url: str, **options) -> list[bytes | None]:
    """Export the topic `t` with a dead-letter topic, and return the keys of all dead letters so far."""
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters", **options)
    return [letter.key for letter in dead_letters(cluster)]


def add_trigger(url: str, event: str, body: str) -> None:
    name = event.replace(" ", "_")
    start = f"CREATE TRIGGER {name} {event} ON t FOR EACH ROW"
    if dialect_of(url) == "postgresql":
        function = f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$"
        run(url, function, f"{start} EXECUTE FUNCTION {name}()")
    else:
        run(url, f"{start} BEGIN {body}; END")
