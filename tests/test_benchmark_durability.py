"""Every benchmark gives all of its contestants the same durability, and its report shows the settings."""

import re
import sqlite3
from dataclasses import replace
from pathlib import Path

import lmdb
import pytest

from benchmarks import baselines, common, headline, listener, replication, report, stores, throughput
from benchmarks.harness import (
    Bench,
    BenchResult,
    Cell,
    Contestant,
    UnavailableError,
    run_cell_in_subprocess,
)
from benchmarks.suite import BENCHES
from streamlog.storage.env_files import NEW_DATA_FILE

LMDB_MODES = {(True, True): "full", (True, False): "normal", (False, False): "off"}
SQLITE_MODES = {2: "full", 1: "normal", 0: "off"}
IN_PROCESS_GROUPS = ("headline", "produce", "consume", "durability", "latency", "transactions", "disk")


class StoreOpened(BaseException):
    """An exception that stops a contestant when it opens its store. It holds the store and its sync mode."""


@pytest.fixture
def stop_at_first_store(monkeypatch):
    def lmdb_opener(store):
        def stop(path, sync=True, metasync=True, **options):
            raise StoreOpened(store, LMDB_MODES[sync, metasync])

        return stop

    class Connection(sqlite3.Connection):
        def execute(self, statement, *parameters):
            if statement.startswith("PRAGMA"):
                return super().execute(statement, *parameters)
            assert super().execute("PRAGMA journal_mode").fetchone() == ("wal",)
            (level,) = super().execute("PRAGMA synchronous").fetchone()
            self.close()
            raise StoreOpened(stores.SQLITE, SQLITE_MODES[level])

    def kafka(directory, count=3, options=None):
        flushes = (options or {}).get("log.flush.interval.messages") == 1
        raise StoreOpened(stores.KAFKA, "full" if flushes else "normal")

    def redis(command, **options):
        policy = command[command.index("--appendfsync") + 1]
        raise StoreOpened(stores.REDIS, {"always": "full", "everysec": "normal", "no": "off"}[policy])

    def mock(self, **options):
        raise StoreOpened(stores.MEMORY, "off")

    def open_streamlog(path, sync="full", **options):
        raise StoreOpened(stores.STREAMLOG, sync)

    connect = sqlite3.connect
    monkeypatch.setattr(common.library(), "open", open_streamlog)
    monkeypatch.setattr(lmdb, "open", lmdb_opener(stores.LMDB))
    monkeypatch.setattr(sqlite3, "connect", lambda *args, **kw: connect(*args, factory=Connection, **kw))
    monkeypatch.setattr(baselines.MockKafka, "__init__", mock)
    monkeypatch.setattr(baselines, "_module", lambda name, distribution: lmdb)
    monkeypatch.setattr(baselines.shutil, "which", lambda name: name)
    monkeypatch.setattr(baselines.subprocess, "Popen", redis)
    for module in (replication, listener):
        monkeypatch.setattr(module, "kafka_brokers", kafka)
    monkeypatch.setattr(headline, "has_c_extension", lambda: True)
    monkeypatch.setattr(Cell, "scaled", lambda self, count, quick_count=None: 10)


def observable_contestants():
    """Yield the contestants whose store is opened or started by a call that the fixture intercepts."""
    for bench in BENCHES:
        for one in bench.contestants:
            if bench.group == "replication":
                is_observable = one.store is not stores.MEMORY
            elif bench.group == "listener":
                is_observable = one.store is stores.KAFKA or one.name == listener.INSIDE
            else:
                is_observable = bench.group in IN_PROCESS_GROUPS and "Apache_2k.log" not in bench.name
            if is_observable:
                yield bench, one


def test_contestants_open_the_declared_store_in_the_mode_of_their_bench(stop_at_first_store, tmp_path):
    for number, (bench, one) in enumerate(observable_contestants()):
        directory = tmp_path / str(number)
        directory.mkdir()
        with pytest.raises(StoreOpened) as raised:
            one.run(Cell(directory, True, bench.params, directory, bench.sync))
        assert raised.value.args == (one.store, bench.sync), f"{bench.name} [{one.name}]"


def test_no_contestant_hard_codes_a_sync_setting():
    """Cover subprocesses too. Only the declarations after `BENCHES =` may name a mode."""
    setting = re.compile(r"""\w*sync=("|True|False)|"--sync", "|synchronous=[A-Z0-9]|"--appendfsync", \"""")
    found = []
    for path in sorted(Path(stores.__file__).parent.glob("*.py")):
        if not path.name.startswith(("stores", "test_", "micro_")):
            code = re.sub(r'(?ms)^ *""".*?"""$', "", path.read_text().partition("\nBENCHES =")[0], count=1)
            lines = [line for line in code.splitlines() if '"""' not in line]
            found += [f"{path.name}: {line.strip()}" for line in lines if setting.search(line)]
    assert found == []


@pytest.mark.parametrize(("store", "sync"), [(stores.MEMORY, "full"), (stores.KAFKA, "off")])
def test_bench_with_unequal_durability_is_rejected(store, sync):
    contestants = [Contestant("streamlog", dict), Contestant("rival", dict, store)]
    with pytest.raises(ValueError, match="unequal durability: rival"):
        Bench("a bench", "produce", contestants, sync=sync)


@pytest.mark.parametrize("sync", stores.SYNC_MODES)
def test_raw_lmdb_uses_the_same_flags_as_streamlog_without_a_journal(sync, tmp_path, monkeypatch):
    """A store with a size limit has no journal, so it keeps the promise of its mode with LMDB's own syncs."""
    modes = []
    environment = lmdb.Environment

    def recording(path, **options):
        if not options.get("readonly") and not path.endswith(NEW_DATA_FILE):
            modes.append({name: options[name] for name in ("sync", "metasync")})
        return environment(path, **options)

    with monkeypatch.context() as patched:
        patched.setattr(lmdb, "Environment", recording)
        with common.open_cluster(Cell(tmp_path, True, {}, tmp_path, sync), disk_bytes_max=1 << 28):
            assert modes[-1] == stores.LMDB_FLAGS[sync]


def test_sqlite_wal_does_not_grow_while_it_is_timed(tmp_path, monkeypatch):
    def wal_growth(cell, one):
        wal = tmp_path / "queue.db-wal"
        before = wal.stat().st_size
        for _ in range(500):
            one(b"k" * 16, b"v" * 100)
        return wal.stat().st_size - before

    monkeypatch.setattr(throughput, "_timed_each", wal_growth)
    assert throughput.sqlite_autocommit(Cell(tmp_path, True, {"value_bytes": 100}, tmp_path, "off")) == 0


def test_headline_table_shows_both_settings_and_relative_speed(tmp_path):
    rates = headline.ROWS[0]
    latencies = next(row for row in headline.ROWS if row.metric == "p50_us")
    results = []
    for row in (rates, latencies):
        values = {headline.WITH_C: 200.0, row.baseline.name: 100.0}
        results.append(
            BenchResult(row.bench, [{name: {row.metric: value} for name, value in values.items()}])
        )
    text = report.markdown(results, report.machine(tmp_path, True), headline.table(results))
    assert (
        '| `sync="full"` | 200/s | not measured | SQLite, one commit per row | WAL, `synchronous=FULL` '
        "| 100/s | 2 | not measured |"
    ) in text
    assert "| `sync=True`, `metasync=True` | 100 us | 0.50 | not measured |" in text
    assert "| SQLite, one commit per row | WAL, `synchronous=FULL` | 100/s |\n" in text


def test_pure_python_contestant_runs_without_the_c_extension(tmp_path):
    """Run the contestant that requires the C extension in the environment of the pure Python one."""
    bench = headline.BENCHES[0]
    contestant = replace(
        bench.contestant(headline.WITH_C), environment=bench.contestant(headline.PURE_PYTHON).environment
    )
    with pytest.raises(UnavailableError, match="C extension is missing"):
        run_cell_in_subprocess(bench, contestant, Cell(tmp_path, True, {}, tmp_path, bench.sync))
