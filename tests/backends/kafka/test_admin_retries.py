"""Lookups on a Kafka cluster are retried while leadership moves."""

from concurrent.futures import Future

import pytest

import streamlog
from streamlog.client.services.internals import backend_of

confluent_kafka = pytest.importorskip("confluent_kafka")


@pytest.mark.parametrize(
    "name",
    ["NOT_LEADER_FOR_PARTITION", "FENCED_LEADER_EPOCH", "UNKNOWN_LEADER_EPOCH", "OFFSET_NOT_AVAILABLE"],
)
def test_lookup_is_retried_after_an_error_of_a_leader_change(name):
    error = confluent_kafka.KafkaError(getattr(confluent_kafka.KafkaError, name))
    failed, succeeded = Future(), Future()
    failed.set_exception(confluent_kafka.KafkaException(error))
    succeeded.set_result(7)
    responses = iter([failed])
    with (
        streamlog.open(":memory:") as cluster,
        cluster.listen() as listener,
        streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected,
    ):
        assert backend_of(connected).admin.ask(lambda client: next(responses, succeeded), "no offsets") == 7
