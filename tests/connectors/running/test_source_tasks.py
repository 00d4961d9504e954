"""Partitioned sources, distributed among workers."""

from collections import Counter
from threading import Event

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.connectors.running.source_connector import SourceConnector
from streamlog.errors import ConnectorError
from streamlog.testing import Simulation
from tests.connectors.conftest import values
from tests.support import waiting


class Tables:
    """A source with one partition per table, given the tables' row counts."""

    def __init__(self, *names: str, rows: int = 5, pause=None) -> None:
        self.names = [*names]
        self.threads: Counter[str] = Counter()
        self._rows = rows
        self._pause = pause

    def partitions(self):
        return {name: self._reader(name) for name in self.names}

    def _reader(self, name):
        def read(position):
            number = position["row"] if position else 0
            while True:
                if self._pause is not None:
                    self._pause()
                if number == self._rows:
                    yield [], {"row": number}
                    continue
                yield [Record(value=f"{name} {number}".encode())], {"row": number + 1}
                number += 1

        return read


def rows(*names: str, count: int = 5) -> list[bytes]:
    return sorted(f"{name} {number}".encode() for name in names for number in range(count))


def test_all_partitions_are_copied_and_resume(cluster) -> None:
    tables = Tables("a", "b", "c")
    for _ in range(2):
        with connectors.Worker(cluster) as worker:
            worker.source("shop", tables, to="rows", tasks_max=2)
            worker.run(stop_at_end=True)
            assert worker.offsets("shop") == {name: {"row": 5} for name in "abc"}
            assert worker.status()[0].state == "FINISHED"
    assert sorted(values(cluster, "rows")) == rows("a", "b", "c")
    assert len(cluster.topic("connect-shop-tasks")) == 2


def test_changed_offsets(cluster) -> None:
    with connectors.Worker(cluster) as worker:
        worker.source("shop", Tables("a", "b"), to="rows")
        worker.run(stop_at_end=True)
        assert worker.status()[0].records == 10
        worker.alter_offsets("shop", {"a": {"row": 3}})
        worker.restart("shop")
        worker.run(stop_at_end=True)
        assert values(cluster, "rows")[10:] == [b"a 3", b"a 4"]
        worker.alter_offsets("shop")
        assert worker.offsets("shop") == {"a": None, "b": None}


def test_pause_and_resume(cluster) -> None:
    tables = Tables("a", rows=1_000_000)
    with connectors.Worker(cluster) as worker:
        worker.source("shop", tables, to="rows")
        waiting.until(lambda: values(cluster, "rows"))
        worker.pause("shop")
        waiting.until(lambda: worker.status()[0].state == "PAUSED")
        before = len(values(cluster, "rows"))
        assert before == worker.status()[0].records == len(values(cluster, "rows"))
        worker.resume("shop")
        waiting.until(lambda: len(values(cluster, "rows")) > before)


def test_failed_task_fails_the_connector(cluster) -> None:
    class Broken(Tables):
        def _reader(self, name):
            return super()._reader(name) if name == "a" else lambda position: [0 / 0]

    with connectors.Worker(cluster) as worker:
        worker.source("shop", Broken("a", "b"), to="rows", tasks_max=2)
        with pytest.raises(ConnectorError, match="'shop' has failed: ZeroDivisionError"):
            worker.run(stop_at_end=True)


def test_task_that_fails_while_it_is_being_checked_fails_the_connector(cluster, monkeypatch) -> None:
    may_fail = Event()

    def fail() -> None:
        may_fail.wait()
        raise ValueError("too late")

    def has_ended(task: SourceConnector) -> bool:
        if task._thread is None:
            return True
        may_fail.set()
        return task._thread.join()

    monkeypatch.setattr(SourceConnector, "has_ended", property(has_ended))
    with connectors.Worker(cluster) as worker:
        worker.source("shop", Tables("a", pause=fail), to="rows")
        with pytest.raises(ConnectorError, match="too late"):
            worker.run(stop_at_end=True)


@pytest.mark.parametrize("seed", range(2))
def test_workers_and_tables_can_be_added_and_removed(seed) -> None:
    """Each row is copied once, whichever worker reads its table."""
    simulation = Simulation(seed)
    tables = Tables("a", "b", "c", "d", "e", rows=100, pause=lambda: simulation.sleep(1))
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        with connectors.Worker(cluster) as worker, connectors.Worker(cluster) as other:
            worker.source("shop", tables, to="rows", tasks_max=3)
            simulation.sleep(20)
            other.source("shop", tables, to="rows", tasks_max=3)
            simulation.sleep(20)
            shares = sorted(len(one.assignment) for one in cluster.consumer_group("connect-shop").members())
            assert shares == [1, 2]
            tables.names.append("f")
            simulation.sleep(70)
            worker.close()
            simulation.sleep(800)
            assert [one.status()[0].state for one in (worker, other)] == ["STOPPED", "RUNNING"]
        assert sorted(values(cluster, "rows")) == rows("a", "b", "c", "d", "e", "f", count=100)
