"""Connectors in a shared directory: one worker runs each, and the others stand by."""

from contextlib import ExitStack

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.connectors.running import standby
from streamlog.errors import ConnectorError, IllegalStateError
from tests.connectors.conftest import values
from tests.support.sharing import open_guest
from tests.support.waiting import until


class Numbers:
    """A source of the numbers below `end`."""

    end = 3

    def __call__(self, position):
        number = position["next"] if position else 0
        while True:
            start, number = number, max(number, self.end)
            yield [Record(value=b"%d" % one) for one in range(start, number)], {"next": number}


@pytest.fixture
def setup(tmp_path):
    """The owner, a source, and two workers that have it. The first runs it, and the second is a guest."""
    with ExitStack() as stack:
        owner = stack.enter_context(streamlog.open(tmp_path, shared=True, sync="off"))
        guest = stack.enter_context(open_guest(tmp_path))
        source, workers = Numbers(), [stack.enter_context(connectors.Worker(one)) for one in (owner, guest)]
        for worker in workers:
            worker.source("numbers", source, to="t")
        until(lambda: workers[0].copied == 3)
        yield owner, source, *workers


def states(*workers):
    return [worker.status()[-1].state for worker in workers]


def test_standby_resumes_after_the_runner(setup) -> None:
    owner, source, first, second = setup
    assert sorted(one.state for one in owner.connectors.status()) == ["RUNNING", "STANDBY"]
    first.stop("numbers")
    source.end = 5
    until(lambda: second.copied == 2)
    first.restart("numbers")
    assert states(first, second) == ["STANDBY", "RUNNING"]
    assert values(owner, "t") == [b"0", b"1", b"2", b"3", b"4"]


def test_sink_runs_in_one_worker(setup) -> None:
    _, source, first, second = setup
    batches = [], []
    first.sink("sink", batches[0].extend, "t")
    second.sink("sink", batches[1].extend, "t")
    until(lambda: len(batches[0]) == 3)
    assert states(first, second) == ["RUNNING", "STANDBY"]
    first.close()
    source.end = 4
    until(lambda: batches[1])
    assert [[record.value for record in batch] for batch in batches] == [[b"0", b"1", b"2"], [b"3"]]


def test_pause_reaches_the_runner_and_survives_a_takeover(setup) -> None:
    owner, _, first, second = setup
    second.pause("numbers")
    until(lambda: states(first, second) == ["PAUSED", "STANDBY"])
    first.close()
    until(lambda: states(second) == ["PAUSED"])
    owner.connectors.resume("numbers")
    until(lambda: states(second) == ["RUNNING"])


def test_offsets_are_altered_only_while_no_worker_runs_the_connector(setup) -> None:
    owner, _, _, second = setup
    second.stop("numbers")
    with pytest.raises(IllegalStateError, match="is running in process"):
        second.alter_offsets("numbers", {"next": 1})
    assert [one.state for one in owner.connectors.stop("numbers")] == ["STOPPED", "STOPPED"]
    second.alter_offsets("numbers", {"next": 1})
    assert second.offsets("numbers") == {"next": 1}


def test_stop_at_end_fails_if_the_runner_never_ends(setup, monkeypatch) -> None:
    monkeypatch.setattr(standby, "RUNNER_CHECK_MS", 0)
    with pytest.raises(ConnectorError, match="runs indefinitely in process"):
        setup[3].run(stop_at_end=True)


def test_stop_at_end_waits_for_a_runner_that_ends(setup, monkeypatch) -> None:
    monkeypatch.setattr(standby, "RUNNER_CHECK_MS", 0)
    owner, source, first, second = setup
    source.end = 6
    first.end()
    second.run(stop_at_end=True)
    assert states(second) == ["FINISHED"] and len(values(owner, "t")) == 6
