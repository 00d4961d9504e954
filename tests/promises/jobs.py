"""Job queues that one release leaves with finished, dead, released, waiting, scheduled and periodic jobs."""

from streamlog import Cluster, ShareGroup
from tests.promises.archives import open_after


def dead_letters(cluster: Cluster) -> list[bytes]:
    partitions = cluster.topic("emails.dead") if "emails.dead" in cluster.topics else ()
    return sorted(record.value for partition in partitions for record in partition.read())


def start_jobs() -> None:
    """Handle some jobs as their values prescribe, then add jobs that no worker has seen."""
    with open_after(0) as cluster, cluster.producer() as producer:
        cluster.create_topic("emails", partitions=2)
        jobs = cluster.share_group("mailers", ["emails"], delivery_count_limit=3, dead_letters="emails.dead")
        for partition in range(2):
            for outcome in (b"accept", b"release", b"reject", b"accept"):
                producer.send("emails", b"%s %d" % (outcome, partition), partition=partition)
        producer.flush()
        with jobs.consumer(acknowledgement_mode="explicit") as consumer:
            for _, job in zip(range(8), consumer, strict=False):
                outcome = job.value.split()[0].decode()
                consumer.acknowledge(job, outcome, **({"delay": "30m"} if outcome == "release" else {}))
            while len(dead_letters(cluster)) < 2:
                assert not consumer.poll(0.05)
        for partition in range(2):
            producer.send("emails", b"waiting %d" % partition, partition=partition)
        jobs.schedule("emails", b"in two hours", b"ann", delay="2h", headers=[("trace", b"1")])
        jobs.schedule("emails", b"in four hours", b"bob", delay="4h")


def declare_periodic_jobs(jobs: ShareGroup) -> None:
    jobs.schedule("reports", b"sales", b"ann", id="daily", cron="30 15 * * *", timezone="Europe/Berlin")
    jobs.schedule("reports", b"stock", id="often", every="100m", headers=[("trace", b"1")])


def run_periodic_jobs(jobs: ShareGroup) -> list[tuple[object, ...]]:
    """Run the jobs that are due, and return their values, keys and headers."""
    handled = []
    jobs.run(lambda job: handled.append((job.value, job.key, list(job.headers))), stop_at_end=True)
    return sorted(handled)


def start_periodic_jobs() -> None:
    """Declare the jobs at 10:00 UTC, and run the first occurrence of `often` at 12:00."""
    with open_after(0) as cluster:
        cluster.create_topic("reports", partitions=2)
        declare_periodic_jobs(cluster.share_group("reporters", ["reports"]))
    with open_after(2) as cluster:
        assert len(run_periodic_jobs(cluster.share_group("reporters", ["reports"]))) == 1
