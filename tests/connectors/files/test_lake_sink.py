"""The lake sink writes each record exactly once, wherever it is interrupted."""

import itertools
import random
from pathlib import Path

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.connectors.files.file_sink import file
from streamlog.connectors.files.lake_sink import LakeSink
from streamlog.connectors.files.output_formats import Layout
from streamlog.connectors.files.stores import Folder
from streamlog.connectors.running.sink import BatchLimits
from streamlog.testing import Simulation
from tests.connectors.conftest import run_and_kill


class Split:
    """A format with one line per record, in a directory named after its last digit."""

    suffix = ".txt"

    def encode(self, records, columns, layout):
        folders: dict[str, bytes] = {}
        for record in records:
            folder = f"{record.value[-1:].decode()}/"
            folders[folder] = folders.get(folder, b"") + record.value + b"\n"
        return folders, {}


class Killed(BaseException):
    pass


class Memory(dict):
    """A store that is killed before or after its nth change."""

    changes, after = 0, False

    def _change(self, change, *arguments) -> None:
        self.changes -= 1
        if self.changes != 0 or self.after:
            change(*arguments)
        if self.changes == 0:
            raise Killed

    def put(self, name, content) -> None:
        self._change(self.__setitem__, name, content)

    def delete(self, name) -> None:
        self._change(self.pop, name, None)

    def names(self, folder) -> list[str]:
        return [name for name in self if name.startswith(f"{folder}/")]


def lines(contents) -> list[int]:
    return sorted(int(line) for content in contents for line in content.split())


@pytest.mark.parametrize("after", [False, True])
def test_interrupted_at_each_step(after: bool) -> None:
    """The batch size changes after each restart, as it can with a real topic."""

    def written(store: Memory) -> list[int]:
        return lines(content for name, content in store.items() if name.endswith(Split.suffix))

    place = "lake t-0 id"
    for changes in itertools.count(1):
        store = Memory()
        store.after = after
        is_broken = False
        for size in (3, 5, 4, 6):
            store.changes = changes if size != 6 else 0
            sink = LakeSink(store, Split())
            try:
                while (start := sink.positions().get(place, 0)) < 18:
                    end = min(start + size, 18)
                    sink.write(
                        [Record("t", 0, at, value=b"%d" % at) for at in range(start, end)], {place: end}
                    )
            except Killed:
                is_broken = True
                assert len({*written(store)}) == len(written(store))
        assert written(store) == list(range(18))
        if not is_broken:
            return


def test_zombie_worker_is_fenced(tmp_path: Path) -> None:
    place = "lake t-0 id"
    old, new = (LakeSink(Folder(str(tmp_path)), Split()) for _ in range(2))
    for sink in (old, new):
        assert sink.positions() == {}
    new.write([Record("t", 0, 0, value=b"0")], {place: 1})
    with pytest.raises(ConnectionError, match="another worker"):
        old.write([Record("t", 0, 0, value=b"0")], {place: 1})
    assert old.positions() == {place: 1}
    old.write([Record("t", 0, 1, value=b"1")], {place: 2})
    assert lines(path.read_bytes() for path in tmp_path.rglob("*.txt")) == [0, 1]


@pytest.mark.parametrize("seed", range(4))
def test_rebalances_while_records_are_buffered(seed: int) -> None:
    """Buffered records are discarded when their partition is reassigned."""
    simulation, store = Simulation(seed), Memory()
    generator = random.Random(seed)
    count = 0
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=3)
        with cluster.producer() as producer, connectors.Worker(cluster) as first:
            first.sink("lake", LakeSink(store, Split(), BatchLimits(20, 10_000, 5_000)), "t")
            for _ in range(3):
                with connectors.Worker(cluster) as second:
                    for number in range(20):
                        if number == 8:
                            second.sink("lake", LakeSink(store, Split(), BatchLimits(20, 10_000, 5_000)), "t")
                        for _ in range(generator.randrange(8)):
                            producer.send("t", b"%d" % count, partition=generator.randrange(3))
                            count += 1
                        simulation.sleep(generator.random())
            simulation.sleep(30)
            assert first.status()[0].error is None
    assert lines(content for name, content in store.items() if name.endswith(".txt")) == list(range(count))


def test_recreated_topic_replaces_no_file(cluster, tmp_path: Path) -> None:
    for value in (b"1", b"2"):
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send("t", value)
        with connectors.Worker(cluster) as worker:
            worker.sink("lake", LakeSink(Folder(str(tmp_path)), Split(), append=True), "t")
            worker.run(stop_at_end=True)
        cluster.delete_topic("t")
    assert lines(path.read_bytes() for path in tmp_path.rglob("*.txt")) == [1, 2]


def test_each_csv_file_in_a_bucket_has_a_header(tmp_path: Path) -> None:
    made = file("s3://bucket/orders", "csv")
    assert isinstance(made, LakeSink)
    contents, _ = made._format.encode([Record(value=b'{"a":1}'), Record(value=b'{"b":"=2x"}')], {}, Layout())
    assert contents == {"": b"a,b\r\n1,\r\n,'=2x\r\n"}


def test_exactly_once_across_kills(tmp_path: Path) -> None:
    pytest.importorskip("pyarrow")
    import pyarrow.dataset

    with streamlog.open(tmp_path / "data") as cluster:
        cluster.create_topic("t", partitions=3)
        with cluster.producer() as producer:
            producer.send_many(
                "t",
                [(b"%d" % number, b'{"n": %d, "f": %d}' % (number, number % 4)) for number in range(3_000)],
            )
    lake = tmp_path / "lake"
    counts = [0]

    def may_kill(count: int) -> bool:
        found = len(list(lake.rglob("*.parquet")))
        if len(counts) == count + 1:
            counts.append(found)
        return found > counts[count + 1] + 3

    run_and_kill("lake", tmp_path / "data", lake, kills=2, may_kill=may_kill)
    table = pyarrow.dataset.dataset(lake, partitioning="hive").to_table()
    assert sorted(table["n"].to_pylist()) == list(range(3_000))
