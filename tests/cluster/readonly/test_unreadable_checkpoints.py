"""`verify` reports an unreadable log checkpoint instead of raising an error."""

from pathlib import Path

import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.backends.local.admin import brokers_of
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.keys import CheckpointKind


@pytest.mark.parametrize("topic", ["t", "__transaction_state", "__consumer_offsets"])
def test_unreadable_log_checkpoint_is_reported(tmp_path: Path, topic: str) -> None:
    options = {"transaction_state_log_num_partitions": 1, "offsets_topic_num_partitions": 1}
    with streamlog.open(tmp_path, sync="off", **options) as cluster:
        cluster.create_topic("t")
        with cluster.producer(transactional_id="x") as producer, producer.transaction():
            producer.send("t", b"value")
        cluster.consumer_group("g", ["t"]).reset_offsets({TopicPartition("t", 0): 1})
        broker = brokers_of(cluster).broker
        store, log_id = broker.environment.path, broker.partition(topic, 0).log_id
    environment = Environment.open(store, sync="off")
    transaction = environment.write()
    log.put_extra(transaction, log_id, CheckpointKind.LOG, b"\x09bad")
    transaction.commit()
    environment.close()
    with streamlog.open(tmp_path, mode="r") as reader:
        problems = reader.verify().problems
    assert (topic, "a checkpoint cannot be read") in [(problem.topic, problem.what) for problem in problems]
