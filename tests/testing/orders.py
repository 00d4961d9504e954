"""Write to the topic of the `cluster` fixture, and leave its records uncommitted."""

from tests.support.waiting import until


def send(cluster, partition=1):
    with cluster.producer() as producer:
        producer.send("orders", b"order", partition=partition)


def abandon_record(cluster):
    send(cluster)
    with cluster.consumer_group("billing", "orders", enable_auto_commit=False).consumer() as consumer:
        until(lambda: consumer.poll(0.01))
