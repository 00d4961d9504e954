"""Adding partitions warns about the groups whose unread records can be overtaken."""

import pytest

import streamlog


@pytest.mark.parametrize(("key", "backlog", "expected"), [(b"%d", 30, 1), (b"%d", 0, 0), (None, 30, 0)])
def test_only_a_backlog_with_keys_is_reported(caplog, key, backlog, expected):
    with streamlog.open(":memory:") as cluster, cluster.producer() as producer:
        prices = cluster.create_topic("prices", partitions=2)
        cluster.create_topic("other", partitions=2)
        for topic in ("prices", "other"):
            producer.send(topic, b"first", key=b"0").result()
            cluster.consumer_group(f"reads-{topic}", [topic]).run(lambda record: None, stop_at_end=True)
            producer.send_many(topic, [(key and key % number, b"") for number in range(backlog)]).result()
        prices.add_partitions(4)
    assert len(caplog.messages) == expected
    for message in caplog.messages:
        assert message.startswith("group 'reads-prices' on topic 'prices': ") and "30 records" in message
        assert message.endswith("[partitions-added-with-lag]")


def test_transaction_marker_is_not_a_backlog(caplog):
    with streamlog.open(":memory:") as cluster, cluster.producer(transactional_id="shop") as producer:
        prices = cluster.create_topic("prices", partitions=2)
        with producer.transaction():
            producer.send("prices", b"1", key=b"tea", partition=0)
        group = cluster.consumer_group("shop", ["prices"])
        group.reset_offsets({("prices", 0): 1})
        assert sum(group.lag().values()) == 1
        prices.add_partitions(4)
    assert caplog.messages == []
