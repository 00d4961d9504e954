"""A table with a consumer group and a queue that have read it, and one group that is behind."""

from tests.promises.archives import open_after


def declare(cluster):
    return cluster.declare_topic("prices", key=str, value=int, table=True, partitions=2)


def start_table_readers() -> None:
    with open_after(0, brokers=2, sync="off") as cluster:
        prices = declare(cluster)
        for name in "behind", "current":
            for partition in range(2):
                prices.write(0, key=f"{name} {partition}", partition=partition)
            cluster.consumer_group(name, [prices]).run(print, stop_at_end=True)
        cluster.share_group("queue", [prices]).run(print, stop_at_end=True)
        cluster.clean()
