"""A job queue with a different number of jobs in each state."""

from collections.abc import Iterator
from contextlib import contextmanager

from streamlog import Cluster

COUNTS = {"waiting": 5, "running": 4, "delayed": 3, "dead": 2, "members": 1}
SENT_MS = 1_700_000_000_000


@contextmanager
def busy_queue(cluster: Cluster, name: str = "mailers") -> Iterator[None]:
    """Keep a queue of the topic `emails` at `COUNTS`."""
    cluster.create_topic("emails", partitions=2, config={"retention.ms": -1})
    jobs = cluster.share_group(name, ["emails"], dead_letters="emails.dead")
    with cluster.producer() as producer:
        for number in range(12):
            producer.send("emails", b"mail", partition=number % 2, timestamp=SENT_MS)
    for _ in range(2):
        jobs.schedule("emails", b"reminder", delay="1h")
    with jobs.consumer(acknowledgement_mode="explicit") as consumer:
        held = consumer.poll(30, 7)
        consumer.acknowledge(held[0], "reject")
        consumer.acknowledge(held[1], "reject")
        consumer.acknowledge(held[2], "release", delay=3600)
        consumer.commit()
        yield
