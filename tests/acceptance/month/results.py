"""Read the service's topics, databases and output files as rows that can be compared with the model's."""

import json
import sqlite3
from collections import Counter, defaultdict
from contextlib import closing

from streamlog.errors import UnknownTopicOrPartitionError

FIELDS = {
    "orders": ("product", "quantity", "card", "gift"),
    "orders.dead": ("product", "quantity", "card", "gift"),
    "invoices": ("order_id", "cents"),
    "picks": ("card", "quantity", "shelf"),
    "products": ("shelf",),
    "demand": ("units", "gifts"),
}
ADDED_DEFAULTS = {"gift": False, "gifts": 0}


def row_of(topic, key, fields):
    present = {name: value for name, value in fields.items() if value is not None}
    return (key, *map((ADDED_DEFAULTS | present).get, FIELDS[topic]))


def stored_records(reader, topic, positions=None):
    """Return a topic's committed records, from its start or from an offset for each partition number."""
    with reader.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        partitions = [partition.topic_partition for partition in reader.topic(topic)]
        consumer.assign(partitions)
        consumer.seek_to_beginning(partitions)
        for number, offset in (positions or {}).items():
            consumer.seek(partitions[number], max(offset, consumer.position(partitions[number])))
        return list(consumer)


class Archive:
    """Every event that was read so far, including those that retention has since deleted."""

    def __init__(self):
        self._rows = defaultdict(Counter)
        self._positions = defaultdict(dict)

    def rows(self, reader, topic):
        try:
            records = stored_records(reader, topic, self._positions[topic])
        except (
            UnknownTopicOrPartitionError
        ):  # A topic of dead letters need not exist before its first record.
            records = []
        for record in records:
            self._rows[topic][row_of(topic, record.key.decode(), json.loads(record.value))] += 1
            self._positions[topic][record.partition] = record.offset + 1
        return self._rows[topic]


def open_database(folder, topic):
    return closing(sqlite3.connect(folder / f"{topic}.db", timeout=60))


def sink_rows(folder, topic):
    with open_database(folder, topic) as database:
        if not database.execute("SELECT 1 FROM sqlite_master WHERE name = ?", [topic]).fetchall():
            return []
        database.row_factory = sqlite3.Row
        rows = database.execute(f"SELECT * FROM {topic}").fetchall()
    return [row_of(topic, row["key"], dict(row)) for row in rows]


class Tails:
    """Returns each complete line of growing files once."""

    def __init__(self):
        self._counts = Counter()

    def new_lines(self, path):
        lines = path.read_text().split("\n")[self._counts[path] : -1]
        self._counts[path] += len(lines)
        return lines
