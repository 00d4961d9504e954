"""streamlog's client-side validation accepts and rejects the same values as Kafka.

`test_same_answers` cannot check this, because invalid values never reach Kafka there. These tests send them
directly to the broker.
"""

from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import KafkaException
from confluent_kafka import admin as administration

from streamlog import Cluster
from streamlog.config import TopicConfig
from streamlog.errors import ConfigError, InvalidTopicError

VALUES = {
    "cleanup.policy": ["delete", "compact", "compact,delete", "delete, compact", "shred", "COMPACT"],
    "compression.type": ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd", "none", "rar"],
    "delete.retention.ms": ["0", "-1", "9223372036854775807", "9223372036854775808", "1.5", "x", " 5 "],
    "flush.messages": ["1", "0", "-1"],
    "flush.ms": ["0", "-1"],
    "max.compaction.lag.ms": ["1", "0", "-1"],
    "max.message.bytes": ["0", "-1", "2147483647", "2147483648"],
    "message.timestamp.after.max.ms": ["0", "-1"],
    "message.timestamp.before.max.ms": ["0", "-1"],
    "message.timestamp.type": ["CreateTime", "LogAppendTime", "createtime", "Never"],
    "min.cleanable.dirty.ratio": ["0", "1", "0.5", "1.01", "-0.1", "x"],
    "min.compaction.lag.ms": ["0", "-1"],
    "min.insync.replicas": ["1", "0", "x"],
    "retention.bytes": ["-1", "-2", "0"],
    "retention.ms": ["-1", "-2", "0", "5", "+5", "0x5"],
    "unclean.leader.election.enable": ["true", "false", "TRUE", "yes", "1"],
    "no.such.option": ["1"],
    "segment.bytes": ["1048576"],
}


def takes(call: Any, *refusals: type[Exception]) -> bool:
    try:
        call()
    except refusals:
        return False
    return True


def test_topic_option_validation_matches_kafka(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    admin: Any = connected._backend.admin.client
    known: Any = vars(administration)

    def ask(option: str, value: str) -> None:
        entry = known["ConfigEntry"](option, value, incremental_operation=known["AlterConfigOpType"].SET)
        topic = known["ConfigResource"](known["ConfigResource"].Type.TOPIC, name, incremental_configs=[entry])
        [answer] = admin.incremental_alter_configs([topic], validate_only=True).values()
        answer.result(30)

    pairs = [(option, value) for option, values in VALUES.items() for value in values]
    there = {pair: takes(lambda pair=pair: ask(*pair), KafkaException) for pair in pairs}
    here = {pair: takes(lambda pair=pair: TopicConfig.overrides(dict([pair])), ConfigError) for pair in pairs}
    assert here == there


def test_topic_name_validation_matches_kafka(connected: Cluster, name: str) -> None:
    from streamlog.core.cluster.topic_changes import validate_topic_name

    admin: Any = connected._backend.admin.client
    new_topic: Any = vars(administration)["NewTopic"]
    letters = [f"{name}{letter}" for letter in "._-~ ,:;/\\\"'#äß€0Z"]
    names = [*letters, ".", "..", "...", "x" * 249, "x" * 250]
    answers = {one: admin.create_topics([new_topic(one, 1)], validate_only=True)[one] for one in names}
    there = {
        one: takes(lambda answer=answer: answer.result(30), KafkaException) for one, answer in answers.items()
    }
    here = {one: takes(lambda one=one: validate_topic_name(one), InvalidTopicError) for one in names}
    assert here == there
