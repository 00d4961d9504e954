"""For admin requests, the listener sends the same error codes and messages as Apache Kafka."""

import streamlog
from tests.support.waiting import until
from tests.wire.admin_requests import REQUESTS, TOPIC, create, messages_in, producers
from tests.wire.wire_client import WireClient


def responses(address):
    with WireClient(address) as client:

        def send(request):
            api, version, fields = request
            return list(messages_in(client.call(api, version, **fields)))

        send(create(TOPIC, partitions=2))
        until(lambda: send(producers()) == [(0, None)], "the topic has no leader")
        until(lambda: send(REQUESTS["find coordinator"])[0][0] == 0, "there is no coordinator")
        return {description: send(request) for description, request in REQUESTS.items()}


def test_error_messages_match_kafka(kafka):
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        here, there = responses(listener.bootstrap_servers), responses(kafka[0])
    # This difference is listed in docs/differences-from-kafka.md.
    common = (
        "Unable to replicate the partition 3 time(s): The target replication factor of 3 "
        "cannot be reached because only 1 broker(s) are registered"
    )
    assert here.pop("create with too many replicas") == [(38, f"{common}.")]
    assert there.pop("create with too many replicas") == [
        (38, f"{common} or some brokers have all their log directories cordoned.")
    ]
    assert here == there
