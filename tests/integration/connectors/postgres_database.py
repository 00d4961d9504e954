"""Fixtures and helpers for change data capture tests: one server per module and one database per test."""

import json
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from typing import Any

import psycopg
import pytest

import streamlog
from streamlog import Record, connectors
from tests.connectors.postgres import PASSWORD, Server, servers

_NUMBERS = count()


class Tables:
    """A new database and a connection to it."""

    def __init__(self, server: Server) -> None:
        name = f"test_{next(_NUMBERS)}"
        with psycopg.connect(server.url, autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        self.url = server.url.replace("/postgres", f"/{name}")
        self.connection = self.connected()

    def connected(self) -> Any:
        return psycopg.connect(self.url, autocommit=True)

    def run(self, *statements: str) -> list[tuple[Any, ...]]:
        """Run each statement in its own transaction, and return the rows of the last one."""
        for statement in statements:
            result = self.connection.execute(statement)
        return result.fetchall() if result.description else []

    def require_version(self, major: int) -> None:
        if self.connection.info.server_version < major * 10_000:
            pytest.skip(f"needs PostgreSQL {major}")

    def url_of_new_role(self, attributes: str = "REPLICATION") -> tuple[str, str]:
        """Create a role without privileges, and return its name and its URL for this database."""
        role = f"role_{next(_NUMBERS)}"
        self.run(f"CREATE ROLE {role} LOGIN {attributes} PASSWORD '{PASSWORD}'")
        return role, self.url.replace("tester:", f"{role}:")

    def replication_objects(self) -> list[tuple[str]]:
        """Return the names of the database's publications and replication slots."""
        return self.run(
            "SELECT pubname FROM pg_publication UNION ALL "
            "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()"
        )


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    yield from servers(
        wal_level="logical", max_slot_wal_keep_size="10GB", max_replication_slots=100, max_wal_senders=20
    )


@pytest.fixture
def tables(server: Server) -> Iterator[Tables]:
    tables = Tables(server)
    yield tables
    tables.connection.close()


def copy(cluster: Any, url: str, tables: Any, to: str = "t", **options: Any) -> list[Record]:
    """Run a source connector until it has caught up, and return the records that it added."""
    before = cluster.topic(to)[0].log_end_offset if to in cluster.topics else 0
    with connectors.Worker(cluster) as worker:
        worker.source(f"from-{to}", connectors.postgres(url, tables, **options), to=to)
        worker.run(stop_at_end=True)
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([streamlog.TopicPartition(to, 0)])
        return [record for record in consumer if record.offset >= before]


def summary(records: list[Record]) -> list[tuple[Any, ...]]:
    """Return the operation, key and value of each record."""
    return [(dict(one.headers)["__op"].decode(), one.key, one.value) for one in records]


def next_batch(source: Any, position: Any) -> tuple[list[Record], Any]:
    """Return one batch from a source, as if the connector were killed after storing it."""
    with closing(source(position)) as batches:
        return next(batches)


def catch_up(source: Any, position: Any) -> tuple[list[Record], Any]:
    """Return a source's records up to its first empty batch, and the position after them."""
    records: list[Record] = []
    with closing(source(position)) as batches:
        while (batch := next(batches))[0]:
            records += batch[0]
    return records, batch[1]


def replayed(records: list[Record], table: str) -> list[tuple[Any, ...]]:
    """Apply the records of one table, and return its sorted rows. Fail if a row is delivered twice."""
    rows: dict[bytes | None, tuple[Any, ...]] = {}
    for operation, key, value in summary(
        [one for one in records if ("__table", table.encode()) in one.headers]
    ):
        if operation == "t":
            rows.clear()
        elif operation == "d":
            rows.pop(key, None)
        else:
            assert operation != "r" or key not in rows, key
            rows[key] = tuple(json.loads(value).values())
    return sorted(rows.values())
