"""Three Apache Kafka brokers still give the answers that law 9 compares streamlog with (`tests/laws/test_faults.py`)."""

from contextlib import closing

import pytest

from tests.laws.faults import answers
from tests.laws.faults.scenarios import all_scenarios

pytestmark = [pytest.mark.long, pytest.mark.posix("SIGSTOP")]


@pytest.fixture(scope="module")
def runner(kafka_jars, tmp_path_factory):
    from tests.laws.faults.kafka import KafkaRunner

    with closing(KafkaRunner(tmp_path_factory.mktemp("faults"))) as runner:
        yield runner


@pytest.mark.parametrize("name", all_scenarios())
def test_kafka_gives_the_recorded_answers(runner, name):
    assert runner.run(all_scenarios()[name]) == answers.recorded()[name]
