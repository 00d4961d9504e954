"""Tests of completion times, figures, the search and comparisons, with computed times."""

import random
from math import ceil, inf

import pytest

from streamlog import TopicPartition
from streamlog.benchmarking.comparison import change
from streamlog.benchmarking.completion import History, Stage
from streamlog.benchmarking.figures import backlog_figures, rate_figures
from streamlog.benchmarking.search import estimate, highest_rate
from streamlog.errors import BenchmarkError


def queued(rate, capacity, driver=inf, delay=0.0):
    """Return a trial of two seconds of a server that handles one record at a time."""
    sent, free, finished = [number / min(rate, driver) for number in range(round(2 * rate))], 0, []
    for time in sent:
        free = max(free, time) + 1 / capacity
        finished.append(free + delay)
    return rate_figures(rate, sent, finished, finished[-1])


@pytest.mark.parametrize("writes", [None, frozenset({"middle"})])
def test_record_waits_for_what_was_written_by_its_commit_and_nothing_later(writes):
    history = History("in")
    history.stages = {Stage("a", "in", writes), Stage("b", "middle")}
    first, middle = TopicPartition("in", 0), TopicPartition("middle", 1)
    for time, offset, end in [(1, 1, 0), (2, 3, 10), (3, 4, 20), (4, 5, 30)]:
        history.commits["a", first].add(time, offset)
        history.ends[middle].add(time, end)
    for time, offset in [(5, 9), (6, 10), (7, 25)]:
        history.commits["b", middle].add(time, offset)
    assert history.times(0, 6) == [1, 6, 6, 7, inf, inf]
    assert list(history.lagging([5, 0])) == [("b", middle, 25, 30)]
    history.stages.add(Stage("another reader", "in"))
    assert history.times(0, 1) == [inf]


def test_overload_shows_the_whole_queue():
    trial = queued(200, 100)
    assert trial.overloaded
    figures = trial.offered_rate, trial.achieved_rate, trial.max_lag, trial.latency.p99_ms
    assert figures == pytest.approx((200, 100, 200, 2_000), rel=0.03)
    assert queued(110, 100).overloaded


def test_constant_delay_and_periodic_commits_are_not_overload():
    delayed = queued(95, 100, delay=3)
    assert not delayed.overloaded and "too short" in delayed.notes[0]
    sent = [number / 100 for number in range(200)]
    assert not rate_figures(100, sent, [ceil(time * 2 + 0.3) / 2 for time in sent], 3).overloaded


@pytest.mark.parametrize("interval", [1, 2, 5])
def test_rare_commits_do_not_raise_the_rate_above_the_capacity(interval):
    finished = [ceil((number + 1) / 10 / interval) * interval for number in range(40)]
    trial = rate_figures(20, [number / 20 for number in range(40)], finished, 5)
    assert 8 <= trial.achieved_rate <= 10
    assert trial.overloaded or "lower bound" in trial.notes[0]


def test_pause_at_the_end_of_a_short_trial_is_not_overload():
    sent = [number / 100 for number in range(50)]
    assert not rate_figures(100, sent, [time + 0.06 * (time > 0.38) for time in sent], 1).overloaded


def test_latency_starts_at_the_scheduled_time_if_the_driver_pauses():
    sent = [max(number / 100, 0.5) for number in range(200)]
    trial = rate_figures(100, sent, [time + 0.001 for time in sent], 2)
    assert trial.latency.max_ms == pytest.approx(501, abs=1)
    assert "driver's own delay" in trial.notes[0]


def test_unfinished_records_leave_latency_unknown():
    trial = rate_figures(10, [number / 10 for number in range(10)], [1, 2] + [inf] * 8, 2)
    assert (trial.overloaded, trial.latency, trial.achieved_rate) == (True, None, 1)


def test_slow_driver_gives_no_figure():
    with pytest.raises(BenchmarkError, match="cannot send 1,000 records/s here: it reached 800"):
        queued(1_000, 5_000, driver=800)
    with pytest.raises(BenchmarkError, match="that of the driver"):
        backlog_figures(1_000, 0.9, 1.0)
    with pytest.raises(BenchmarkError, match="capacity is unknown"):
        highest_rate(lambda rate: queued(rate, 5_000, driver=300), 200, 500, 2)


@pytest.mark.parametrize("guess", [1, 300, 5_000])
@pytest.mark.parametrize("p99_ms", [10, 60_000])
def test_search_finds_the_capacity_from_any_guess(guess, p99_ms):
    found = highest_rate(lambda rate: queued(rate, 300, driver=1_000), guess, p99_ms, 2)
    assert found == pytest.approx(300, rel=0.06)


def test_estimate_outgrows_fixed_costs():
    assert estimate(lambda count: backlog_figures(count, 0, 0.02 + count / 9_000), 2) > 8_500


def test_unreachable_target_is_an_error():
    with pytest.raises(BenchmarkError, match=r"best 99th percentile was (9\.9|10\.0) ms"):
        highest_rate(lambda rate: queued(rate, 100), 100, 5, 2)


@pytest.mark.parametrize(
    ("figure", "after", "verdict"),
    [
        ("p99 ms", [119, 120, 121], "regression"),
        ("records/s", [119, 120, 121], "improvement"),
        ("records/s", [82, 83, 84], "regression"),
        ("p99 ms", [104, 105, 106], "no regression"),
        ("p99 ms", [80, 120, 190], "inconclusive"),
    ],
)
def test_verdicts(figure, after, verdict):
    assert change(figure, [99, 100, 101], after, 0.1, 0).verdict == verdict


def test_noise_alone_is_rarely_a_regression():
    source = random.Random(1)
    pairs = [[[source.lognormvariate(0, 0.3) for _ in range(5)] for _ in range(2)] for _ in range(300)]
    assert [change("p99 ms", *pair, 0.1, 0).verdict for pair in pairs].count("regression") < 15
