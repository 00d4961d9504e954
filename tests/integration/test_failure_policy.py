"""Whether each runner retries, skips, writes a dead letter or stops when a function raises."""

from collections import Counter

import pytest

import streamlog
from streamlog.errors import ConnectorError, SchemaRegistryError, StreamProcessingError
from tests.integration import runners
from tests.integration.runners import BAD, CONNECTORS, GROUPS, NUMBERS, QUEUES, sink, sql, streams, transform

STOPS, SKIPS, WRITES_LETTER, RECOVERS = "stops", "skips", "writes a letter", "recovers"
ALWAYS = 1_000
DEAD = {"dead_letters": "dead"}


def ignore(record, error):
    pass


def reraise(record, error):
    raise error


# Runners, options, the error, how often it is raised, the outcome and the number of attempts.
# Streams and SQL repeat a batch to find the record that failed, so their attempts are not counted.
TABLE = [
    ((*GROUPS, *CONNECTORS), {}, ValueError, ALWAYS, STOPS, 1),
    ((streams, sql), {}, ValueError, ALWAYS, STOPS, None),
    (QUEUES, {}, ValueError, ALWAYS, SKIPS, 5),
    ((*GROUPS, *CONNECTORS), {"on_error": "skip"}, ValueError, ALWAYS, SKIPS, 1),
    ((streams, sql), {"on_error": "skip"}, ValueError, ALWAYS, SKIPS, None),
    (QUEUES, {"on_error": "raise"}, ValueError, ALWAYS, STOPS, 5),
    ((*GROUPS, *CONNECTORS), DEAD, ValueError, ALWAYS, WRITES_LETTER, 1),
    ((streams, sql), DEAD, ValueError, ALWAYS, WRITES_LETTER, None),
    (QUEUES, DEAD, ValueError, ALWAYS, WRITES_LETTER, 5),
    ((*GROUPS, *QUEUES, streams), {"on_error": "raise", **DEAD}, ValueError, ALWAYS, WRITES_LETTER, None),
    (CONNECTORS, {"on_error": "raise", **DEAD}, ValueError, ALWAYS, STOPS, 1),
    ((*GROUPS, *QUEUES, streams), {"on_error": ignore}, ValueError, ALWAYS, SKIPS, None),
    ((*GROUPS, *QUEUES, streams), {"on_error": reraise, **DEAD}, ValueError, ALWAYS, STOPS, None),
    ((*GROUPS, *QUEUES), {"retries": 2, **DEAD}, ValueError, 2, RECOVERS, 3),
    ((*GROUPS, *QUEUES), {"retries": 2, **DEAD}, ValueError, 3, WRITES_LETTER, 3),
    ((*GROUPS, *QUEUES, streams, sql), DEAD, SchemaRegistryError, ALWAYS, STOPS, None),
    ((transform,), DEAD, SchemaRegistryError, ALWAYS, WRITES_LETTER, 1),
    ((sink,), DEAD, OSError, 4, RECOVERS, 5),
    ((sink,), DEAD, TypeError, ALWAYS, STOPS, 1),
    ((sink,), {"errors_retry_timeout": 0}, OSError, ALWAYS, STOPS, 1),
]
CASES = [
    pytest.param(runner, *row, id=f"{runner.__name__}-{number}")
    for number, (chosen, *row) in enumerate(TABLE)
    for runner in chosen
]


@pytest.fixture
def cluster(tmp_path):
    with streamlog.open(tmp_path, sync="off") as opened:
        runners.fill(opened)
        yield opened


@pytest.mark.parametrize(("runner", "options", "error", "failures", "outcome", "attempts"), CASES)
def test_outcome_of_a_failing_record(cluster, runner, options, error, failures, outcome, attempts):
    calls, done = Counter(), set()

    def work(number):
        calls[number] += 1
        if number == BAD and calls[number] <= failures:
            raise error("no currency")
        done.add(number)

    if outcome == STOPS:
        with pytest.raises((error, StreamProcessingError, ConnectorError), match="no currency"):
            runner(cluster, work, **options)
    else:
        runner(cluster, work, **options)
        assert done == set(NUMBERS) - (set() if outcome == RECOVERS else {BAD})
    assert attempts in (None, calls[BAD])
    letters = [runners.number_of(letter) for letter in runners.read(cluster, "dead")]
    assert letters == ([BAD] if outcome == WRITES_LETTER else [])
