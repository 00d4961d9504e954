"""The same operations in SQLite, with WAL and `synchronous=FULL`."""

import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from multiprocessing.connection import Connection

from benchmarks.everyday import timing
from benchmarks.everyday.timing import VALUE

INPUTS = 5_000
TABLES = """
    create table inputs(id integer primary key, value blob);
    create table results(value blob);
    create table jobs(id integer primary key, value blob, locked_until real default 0);
    create table events(key text, version integer, value blob, primary key (key, version));
    create table offsets as select 0 as position"""
SCRIPT = """import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.executescript("pragma journal_mode=wal; pragma synchronous=full")
database.executescript("create table if not exists t(value); insert into t values ('x')")
database.close()"""


def measure() -> dict[str, float]:
    with closing(_connect()) as database, _writer() as write:
        database.executescript(TABLES)
        # Syncing is slower while the WAL grows.
        database.execute("create table filler as select zeroblob(8000000)")
        return {
            "write": timing.rate(write),
            "four": timing.rate_of_four(_writer),
            "event": _event(database),
            "job": _job(database),
            "transaction": _transaction(database),
            "script": timing.script_rate(SCRIPT, "alone.db"),
        }


def _connect() -> sqlite3.Connection:
    database = sqlite3.connect("data.db", isolation_level=None, timeout=60)
    database.executescript("pragma journal_mode=wal; pragma synchronous=full")
    return database


@contextmanager
def _writer() -> Iterator[timing.Operation]:
    with closing(_connect()) as database:
        yield lambda: database.execute("insert into results values (?)", (VALUE,))


def _event(database: sqlite3.Connection) -> float:
    keys, insert = [str(number) for number in range(timing.KEYS)], "insert into events values (?, ?, ?)"
    database.execute("begin")
    database.executemany(
        insert, [(key, version, VALUE) for key in keys for version in range(timing.EVENTS_PER_KEY)]
    )
    database.execute("commit")

    def change() -> None:
        key, query = keys.pop(), "select version, value from events where key = ? order by version"
        history = database.execute(query, (key,)).fetchall()
        database.execute(insert, (key, history[-1][0] + 1, VALUE))

    return timing.rate(change, len(keys))


def _work(pipe: Connection) -> None:
    lock = "update jobs set locked_until = ? where id = (select min(id) from jobs where locked_until < ?) returning id"
    with closing(_connect()) as database:
        pipe.send(True)
        while pipe.recv():
            [job] = database.execute(lock, (time.time() + 30, time.time())).fetchall()
            database.execute("delete from jobs where id = ?", job)
            pipe.send(True)


def _job(database: sqlite3.Connection) -> float:
    with timing.process(_work) as worker:

        def run_job() -> None:
            database.execute("insert into jobs (value) values (?)", (VALUE,))
            worker.send(True)
            worker.recv()

        return timing.rate(run_job)


def _transaction(database: sqlite3.Connection) -> float:
    database.execute("begin")
    database.executemany("insert into inputs (value) values (?)", [(VALUE,)] * INPUTS)
    database.execute("commit")

    def copy() -> None:
        database.execute("begin immediate")
        query = "select id, value from inputs where id > (select position from offsets) limit 1"
        position, value = database.execute(query).fetchone()
        database.execute("insert into results values (?)", (value,))
        database.execute("update offsets set position = ?", (position,))
        database.execute("commit")

    return timing.rate(copy, INPUTS)
