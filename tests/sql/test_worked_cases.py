"""Run the cases of `worked_cases.txt` record by record, in one batch, and with a restart after each record."""

import re
from pathlib import Path

import pytest

import streamlog

SOURCES = {
    "clicks": "STREAM clicks (id STRING KEY, page STRING, ms INT, tags ARRAY<STRING>, at STRUCT<city STRING>)",
    "l": "STREAM l (k STRING KEY, v STRING)",
    "r": "STREAM r (k STRING KEY, v STRING)",
    "tl": "TABLE tl (k STRING PRIMARY KEY, v STRING)",
    "tr": "TABLE tr (k STRING PRIMARY KEY, v STRING)",
    "users": "TABLE users (id STRING PRIMARY KEY, name STRING, city STRING)",
    "orders": "TABLE orders (id INT PRIMARY KEY, user_id STRING, cents INT)",
    "cities": "TABLE cities (name STRING PRIMARY KEY, country STRING)",
}


def cases():
    """Yield the statement and the input lines of each case."""
    text = (Path(__file__).parent / "worked_cases.txt").read_text()
    for block in text.partition("\n==")[2].split("\n\n"):
        title, _, rest = block.partition("\n")
        statement, _, lines = rest.partition("\n")
        if statement.startswith("CREATE"):
            yield pytest.param(statement, [line.strip() for line in lines.splitlines() if line], id=title)


def record_of(text):
    """Parse `key value @seconds`."""
    key, value, seconds = re.fullmatch(r"(\S+) (.*) @(\d+)", text.strip()).groups()
    return None if key == "-" else key, None if value == "-" else value, int(seconds) * 1000


def parsed(line):
    """Return the input record of a line, and the results that it produces."""
    given, _, results = line.partition("=>")
    topic, seconds, key, value = given.split(maxsplit=3)
    return (topic, *record_of(f"{key} {value.strip()} {seconds}")), [
        record_of(one) for one in results.split(";") if one.strip()
    ]


class Case:
    def __init__(self, cluster, statement):
        self._cluster, self._seen = cluster, 0
        for name in SOURCES.keys() & set(re.findall(r"(?:FROM|JOIN) (\w+)", statement)):
            cluster.sql(f"CREATE {SOURCES[name]}")
        cluster.sql(statement)

    def send(self, topic, key, value, timestamp):
        with self._cluster.producer() as producer:
            producer.send(
                topic, None if value is None else value.encode(), key=key.encode(), timestamp=timestamp
            )

    def read(self):
        """Return the new records in `out`."""
        self._cluster.sql.run(stop_at_end=True)
        records = self._cluster.topic("out")[0].read(0, max_records=1000)[self._seen :]
        self._seen += len(records)
        return [
            (
                record.key and record.key.decode(errors="backslashreplace"),
                record.value and record.value.decode(),
                record.timestamp,
            )
            for record in records
        ]

    def restart(self):
        self._cluster.sql("PAUSE ALL; RESUME ALL")


def newest(records):
    """Return the last value of each key, omitting deleted keys."""
    found = {key: value for key, value, _ in records}
    return {key: value for key, value in found.items() if value is not None}


@pytest.mark.parametrize(("statement", "lines"), list(cases()))
def test_worked_case(statement, lines):
    steps = [parsed(line) for line in lines]
    assert any(results for _, results in steps), "a case has results"
    every = [record for _, results in steps for record in results]
    for way in ("one by one", "with restarts", "in one batch"):
        with streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster:
            case = Case(cluster, statement)
            if way == "in one batch":
                cluster.sql("PAUSE ALL")
            for given, results in steps:
                case.send(*given)
                if way != "in one batch":
                    assert case.read() == results, (way, given)
                if way == "with restarts":
                    case.restart()
            if way == "in one batch":
                cluster.sql("RESUME ALL")
                found = case.read()
                if "CREATE TABLE" in statement:  # one change for each key and transaction
                    assert newest(found) == newest(every)
                else:
                    assert sorted(found, key=str) == sorted(every, key=str)
