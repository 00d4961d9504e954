"""Programs that write values of other types than they declare, and read them only through SQL or a sink.

Such a program works although its class would read something else, or nothing. A stricter check must not reject it.
"""

import json
from dataclasses import make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

from streamlog import Cluster, Topic, connectors
from tests.promises.archives import START_MS, execute
from tests.promises.behavior.observations import Results, stored
from tests.promises.behavior.shop import CUSTOMER_IDS, Line, Status, declare

READABLE = {
    "int_for_float": (float, 3),
    "int_for_decimal": (Decimal, 3),
    "float_for_decimal": (Decimal, 9.5),
    "text_for_decimal": (Decimal, "9.50"),
    "text_for_uuid": (UUID, str(CUSTOMER_IDS[1]).upper()),
    "text_for_date": (date, "2026-01-05"),
    "text_for_datetime": (datetime, "2026-01-05 09:30:00"),
    "text_for_enum": (Status, "paid"),
    "uuid_for_text": (str, CUSTOMER_IDS[1]),
    "decimal_for_text": (str, Decimal("9.50")),
    "datetime_for_text": (str, datetime(2026, 1, 5, 9, tzinfo=UTC)),
    "enum_for_text": (str, Status.PAID),
    "tuple_for_list": (list[int], (1, 2)),
    "dict_for_class": (Line, {"product": "tea", "price": "9.50"}),
    "decimal_for_any": (
        Any,
        "9.50",
    ),  # The archives have a Decimal, which is now rejected, with the same bytes.
}
"""For each field, its declared type and the value that is written."""

UNREADABLE = {
    "float_for_int": (int, 3.0),
    "text_for_int": (int, "3"),
    "int_for_text": (str, 3),
    "none_for_text": (str, None),
}
"""These are written as JSON to the topic's name, without its class."""


def declare_fields(cluster: Cluster, name: str, fields: dict) -> tuple[Topic, type, dict]:
    """Declare a topic with these fields, and return it with its class and the values."""
    row_class = make_dataclass("Row", [(field, declared) for field, (declared, _) in fields.items()])
    values = {field: value for field, (_, value) in fields.items()}
    return declare(cluster, name, row_class), row_class, values


def fill(cluster: Cluster, round_number: int) -> list[str]:
    """Write the input of a round, and return the names of its topics."""
    options = {"key": f"round {round_number}", "timestamp": START_MS}
    with cluster.producer() as producer:
        topic, row_class, values = declare_fields(cluster, "readable", READABLE)
        topic.write(row_class(**values), **options)
        producer.send(topic, row_class(**values), **options)
    with cluster.producer(key_serializer="str") as producer:
        _, _, values = declare_fields(cluster, "unreadable", UNREADABLE)
        producer.send("unreadable", json.dumps(values).encode(), **options)
    return ["readable", "unreadable"]


def in_sql(cluster: Cluster, round_number: int) -> Results:
    for name in fill(cluster, round_number):
        yield f"{name} bytes", stored(cluster, name)
        yield f"{name} in SQL", list(cluster.sql(f'SELECT * FROM "{name}"'))
    cluster.sql("CREATE STREAM IF NOT EXISTS copied AS SELECT * FROM readable")
    yield "copied", list(cluster.sql("SELECT * FROM copied"))
    yield "sums", list(cluster.sql("SELECT SUM(int_for_float), SUM(text_for_decimal) FROM readable"))


def in_sinks(cluster: Cluster, round_number: int) -> Results:
    names = fill(cluster, round_number)
    names.remove("unreadable")  # a database sink rejects its rows
    with connectors.Worker(cluster) as worker:
        for name in names:
            worker.sink(f"{name}-sql", connectors.sql(f"sqlite:///{name}.db"), name)
            worker.sink(f"{name}-csv", connectors.file(f"{name}.csv", format="csv"), name)
        worker.run(stop_at_end=True)
    for name in names:
        yield f"{name} SQLite columns", execute(f"{name}.db", f"PRAGMA table_info({name})")
        yield f"{name} SQLite rows", execute(f"{name}.db", f"SELECT * FROM {name}")
        yield f"{name} csv", Path(f"{name}.csv").read_text(encoding="utf-8").splitlines()
