"""A failure to replicate one partition does not affect the follower's other partitions."""

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.storage.env import Environment
from streamlog.storage.keys import CheckpointKind, checkpoint_key
from streamlog.testing import Simulation


def test_log_that_cannot_be_opened_does_not_block_replication_of_the_others() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        for name in ("damaged", "whole"):
            topic = cluster.create_topic(name, replication_factor=1)
            cluster.reassign(name, {0: [0, 1]})
        simulation.sleep(2)
        with cluster.producer() as producer:
            producer.send("damaged", b"a").result(10)
            cluster.topic("damaged")[0].delete_records(1)  # only the checkpoint has the end offset now
            simulation.sleep(2)
            cluster.brokers[1].stop()
            backend = brokers_of(cluster)
            environment = Environment.open(backend.directory.broker_path(1))
            transaction = environment.write()
            log_id = backend.topics["damaged"].partitions[0].log_id
            transaction.put(checkpoint_key(log_id, CheckpointKind.LOG), b"?")
            transaction.commit()
            environment.close()
            for name in ("damaged", "whole"):
                producer.send(name, b"b").result(10)
            cluster.brokers[1].start()
            simulation.sleep(5)
        assert cluster.topic("damaged")[0].isr == (0,)
        assert set(topic[0].isr) == {0, 1}


def test_thread_recovers_a_fetcher_lock_that_it_leaked() -> None:
    """Two interrupts in a row can keep a caller from releasing the lock, which would stop replication."""
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("t", replication_factor=3)
        with cluster.producer() as producer:
            producer.send("t", b"x").result()
            fetchers = brokers_of(cluster).peers.fetchers()
            for fetcher in fetchers:
                fetcher._lock.acquire()
            assert producer.send("t", b"y", partition=0).result(20).offset == 1
        assert not any(fetcher._lock._is_owned() for fetcher in fetchers)
