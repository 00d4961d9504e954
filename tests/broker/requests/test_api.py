"""The broker's request and response types: immutable values with Kafka's constants and defaults."""

from typing import Any

import msgspec
import pytest

from streamlog.broker.requests import api
from streamlog.core.group import group_events as events
from streamlog.core.share.share_events import DescribeShareGroup
from streamlog.core.transaction import transaction_events
from tests.broker.builders import batch_of

VALUES: list[Any] = [
    api.WriteMarkers(7, 1, 0, True, [("t", 0)]),
    api.InitProducerId(60_000, 7),
    api.AddPartitions(7, 1, [("t", 0)]),
    api.MarkersWritten(7, 2, [("t", 0)]),
    api.EndTxn(7, 0, True),
    api.ShareRequest("g", DescribeShareGroup()),
    api.TransactionRequest("t-1", api.EndTxn(7, 0, False)),
    api.Produce([("t", 0, batch_of(b"x", timestamp=1))]),
    api.Produced(5, -1, 0),
    api.Retrying(),
    api.CreateTopic("t"),
    api.DeleteTopic("t"),
    api.CreatePartitions("t", 3),
    api.AlterTopicConfig("t", {"retention.ms": None}),
    api.AlterBrokerConfig("", {"log.retention.ms": None}),
    api.DeleteRecords("t", 0, -1),
    api.TruncateTail("t", 0, 3),
    api.CoordinatorRequest("name", "event"),
    api.GroupRequest("g", events.ExpireOffsets()),
]


def test_every_request_and_response_type_has_a_sample() -> None:
    defined = {
        name
        for name, kind in vars(api).items()
        if isinstance(kind, type) and kind.__module__ in (api.__name__, transaction_events.__name__)
    }
    assert {type(value).__name__ for value in VALUES} == defined


@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_values_are_immutable_and_compare_by_content(value: Any) -> None:
    fields = msgspec.structs.asdict(value)
    assert type(value)(**fields) == value
    for name in fields:
        with pytest.raises(AttributeError):
            setattr(value, name, None)


def test_constants_and_defaults_match_kafka() -> None:
    assert (api.LATEST, api.EARLIEST, api.MAX_TIMESTAMP) == (-1, -2, -3)  # ListOffsetsRequest
    assert api.Produce([]).acks == -1
    topic = api.CreateTopic("t")
    assert (topic.partitions, topic.replication_factor) == (-1, -1)


def test_defaults_are_not_shared() -> None:
    one, other = api.CreateTopic("a"), api.CreateTopic("b")
    one.config["retention.ms"] = "1"
    assert other.config == {} == api.CreateTopic("c").config
