"""Print what a program with dates observes at a fixed time. The argument is the way in which that time is fixed."""

import datetime as dt
import sys
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime

import freezegun
import time_machine

NOON = datetime(2024, 3, 1, 12, tzinfo=dt.UTC)
Early = make_dataclass("Early", [("due", date), ("at", datetime)])


@dataclass
class Late:
    """A class whose annotations are evaluated while the time is frozen."""

    due: date
    at: datetime


def observe():
    import streamlog
    from streamlog import serde

    today = date.today()
    now = datetime.now(dt.UTC)
    formats = {"json": serde.json, "msgpack": serde.msgpack, "avro": serde.avro, "schema": serde.json_schema}
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        for cls in Early, Late:
            for format_name, format in formats.items():
                name = f"{cls.__name__}_{format_name}".lower()
                table = cluster.declare_topic(name, key=dt.date, value=format(cls), table=True)
                table.write(cls(today, now), key=today)
                yield [(record.timestamp, record.key, record.value) for record in cluster.topic(name).read()]
                yield table.get(today), len(list(table.read(since=now)))
                query = f"SELECT *, due + INTERVAL 1 DAY, CURRENT_DATE FROM {name} WHERE key = ? AND at <= ?"
                yield [tuple(row) for row in cluster.sql(query, today, now)]
        cluster.sql(
            "INSERT INTO late_json (key, due, at) VALUES (?, ?, ?)", today + dt.timedelta(1), today, now
        )
        cluster.sql(
            "CREATE TABLE days AS SELECT due, MAX(at) AS at, COUNT(*) AS n FROM late_json GROUP BY due"
        )
        yield [tuple(row) for row in cluster.sql("SELECT * FROM days")]


def print_observed(fixed_time):
    with fixed_time:
        text = "\n".join(map(repr, observe()))
    print(text.replace("FakeDatetime", "datetime.datetime").replace("FakeDate", "datetime.date"))


if __name__ == "__main__":
    for library in sys.argv[1:]:
        print_observed(
            freezegun.freeze_time(NOON) if library == "freezegun" else time_machine.travel(NOON, tick=False)
        )
