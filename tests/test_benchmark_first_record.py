"""The benchmark of a test's first record runs its pytest session, and reports a session that fails."""

import pytest

from benchmarks import first_record
from benchmarks.harness import Cell

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")


@pytest.mark.parametrize("name", [first_record.FIXTURE, first_record.MOCK])
def test_session_measures_the_metric_of_every_goal(name, tmp_path):
    [bench] = first_record.BENCHES
    metrics = bench.contestant(name).run(Cell(tmp_path, True, {}, tmp_path, bench.sync))
    assert set(metrics) == {goal.metric for goal in bench.goals}
    assert min(metrics.values()) > 0


def test_failed_session_gives_no_figures(tmp_path):
    with pytest.raises(RuntimeError, match="fixture 'missing' not found"):
        first_record.run_session(Cell(tmp_path, True, {}, tmp_path, "off"), "missing")
