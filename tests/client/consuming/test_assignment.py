"""Tests for `checked_topics` and partition assignment. `test_membership.py` covers groups."""

import re

import pytest

from streamlog import Cluster, Topic, TopicPartition
from streamlog.client.consuming.assignment import checked_topics
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import ConfigError, InvalidTopicError


def test_checked_topics_accepts_a_name_an_iterable_or_a_pattern() -> None:
    pattern = re.compile("a.*")
    assert checked_topics("a") == ("a",)
    assert checked_topics(["b", "a"]) == ("b", "a") == checked_topics(iter(("b", "a")))
    assert checked_topics(pattern) is pattern


@pytest.mark.parametrize("wrong", [7, None, b"a", {"a": 1}, re.compile(b"a")])
def test_checked_topics_rejects_invalid_types(wrong: object) -> None:
    with pytest.raises(ConfigError) as caught:
        checked_topics(wrong)  # type: ignore[arg-type]
    assert caught.value.option == "topics"


@pytest.mark.parametrize("wrong", ["", "a b", [""], [7], ["ok", "a/b"]])
def test_checked_topics_rejects_invalid_names(wrong: object) -> None:
    with pytest.raises(InvalidTopicError):
        checked_topics(wrong)  # type: ignore[arg-type]


def test_a_pattern_is_matched_again_only_when_topics_changed(cluster: Cluster, single: Topic) -> None:
    consumer = cluster.consumer(group_id="g")
    consumer.subscribe(re.compile("sing|two"))
    first = engine_of(consumer).assignment.topics_wanted()
    assert first == ("single",) and engine_of(consumer).assignment.topics_wanted() is first
    cluster.create_topic("two")
    assert engine_of(consumer).assignment.topics_wanted() == ("single", "two")


def test_unassigned_partition_yields_no_more_records(cluster: Cluster, single: Topic) -> None:
    with cluster.producer() as producer:
        producer.send_many("single", [(None, b"%d" % i) for i in range(10)])
    consumer = cluster.consumer(stop_at_end=True)
    consumer.assign([("single", 0)])
    got = []
    for record in consumer:
        got.append(record.offset)
        if len(got) == 3:
            consumer.assign([])
    assert got == [0, 1, 2]


def test_partition_that_no_longer_exists_is_left_out_of_the_assignment(
    cluster: Cluster, single: Topic
) -> None:
    consumer = cluster.consumer_group("g", ["single"]).consumer()
    engine_of(consumer).assignment.on_assigned(
        [TopicPartition("single", 0), TopicPartition("single", 9), TopicPartition("gone", 0)]
    )
    assert consumer.assignment == {("single", 0)}


def test_string_that_resembles_a_pattern_suggests_re_compile() -> None:
    with pytest.raises(InvalidTopicError, match=re.escape("did you mean re.compile('orders.*')?")) as caught:
        checked_topics(["^orders.*"])
    assert caught.value.suggestion == "re.compile('orders.*')"


def test_subscribing_to_a_missing_topic_is_logged(
    cluster: Cluster, single: Topic, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.consumer_group("g", ["single", "sinlge"]).consumer()
    [message] = caplog.messages
    assert message == "group 'g' waits for topic 'sinlge', which does not exist yet"
    caplog.clear()
    cluster.consumer_group("g", ["single"]).consumer()
    assert not caplog.records


def test_partition_handles_can_be_assigned_directly(cluster: Cluster, orders: Topic) -> None:
    consumer = cluster.consumer()
    consumer.assign(orders.partitions)
    assert consumer.assignment == {TopicPartition("orders", 0), TopicPartition("orders", 1)}
    consumer.seek(orders[1], 0)
    assert consumer.position(orders[1]) == 0
