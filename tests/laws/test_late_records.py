"""Law 10: a late record is handled like a punctual one.

Each cell runs the records of some keys alone, and then after other keys have moved stream time far ahead.
"""

from dataclasses import dataclass

from streamlog import Streams, col
from streamlog.streams.tasks import purge
from tests.laws.cells import cells

MINUTE = 60_000
START = 1_700_000_000_000
IDS = range(4)
PUNCTUAL_IDS = range(100, 108)
MINUTES = (0, 0, 30, 61)
"""The times of an ID's records. The last one is past the limit of an hour from the first."""


@dataclass
class Event:
    id: int
    minute: int


class Application:
    def __init__(self, by, **options):
        self._by = by
        self._options = options

    def __call__(self, cluster, name, events):
        app = Streams(cluster, name, **self._options)
        output = cluster.declare_topic(f"{name}_out", key=int, value=Event, partitions=2, retention_ms=-1)
        app.stream(events).distinct(self._by, within="1h").to(output)
        app.run(stop_at_end=True)
        return [(record.value.id, record.value.minute) for record in output.read()]


class Query:
    def __init__(self, kind, select):
        self._kind = kind
        self._select = select

    def __call__(self, cluster, name, events):
        select = self._select.format(events.name)
        cluster.sql(f"CREATE {self._kind} IF NOT EXISTS {name} AS {select} RETENTION 1 HOUR; RESUME {name}")
        rows = cluster.sql(f"SELECT * FROM {name}")
        assert not rows.warnings
        found = [(row.id, row.minute) for row in rows]
        cluster.sql(f"PAUSE {name}")
        return found


FIRST = "SELECT id, minute FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY id ORDER BY %s) AS n FROM {0}) WHERE n = 1"
JOIN = "SELECT a.id, b.minute - a.minute AS minute FROM {0} a %s {0} b ON a.id = b.id AND a.minute < b.minute"
# RETENTION does not rule out a pair that is further apart, which is found while a watermark holds stream time back.
JOIN += " AND b.minute <= a.minute + 60"
PROGRAMS = {
    "distinct_by": Application(col.id),
    "distinct": Application(None),
    "distinct_on_disk": Application(col.id, store="disk"),
    "sql_distinct": Query("STREAM", "SELECT DISTINCT id, 0 AS minute FROM {0}"),
    "sql_first": Query("STREAM", FIRST % "PROCTIME()"),
    "sql_top": Query("TABLE", FIRST % "minute"),
    "sql_join": Query("STREAM", JOIN % "JOIN"),
    "sql_left_join": Query("TABLE", JOIN % "LEFT JOIN"),
}
RESTARTS = {"one_run": (), "after_first": (0,), "after_each": (0, 1, 2)}
"""The records of each ID after which the program runs to the end and stops."""
DELAYS = {"hours": 180, "days": 10_000}


def results(cluster, program, name, restarts, delay):
    events = cluster.declare_topic(f"{name}_in", key=int, value=Event, partitions=2, retention_ms=-1)
    for id in PUNCTUAL_IDS if delay else ():
        events.write(Event(id, delay), key=id, timestamp=START + delay * MINUTE)
    for number, minute in enumerate(MINUTES):
        for id in IDS:
            events.write(Event(id, minute), key=id, timestamp=START + minute * MINUTE)
        if number in restarts:
            program(cluster, name, events)
    return sorted((row for row in program(cluster, name, events) if row[0] in IDS), key=repr)


@cells(program=PROGRAMS, restarts=RESTARTS, delay=DELAYS, where=lambda backend, **_: backend != "kafka")
def test_late_records_give_the_results_of_punctual_ones(cluster, program, restarts, delay, monkeypatch):
    monkeypatch.setattr(purge, "EXPIRED_RECORDS_MAX", 1)  # changelogs are trimmed as early as they allow
    alone = results(cluster, program, "alone", restarts, 0)
    assert {id for id, _ in alone} == set(IDS)
    assert results(cluster, program, "mixed", restarts, delay) == alone
