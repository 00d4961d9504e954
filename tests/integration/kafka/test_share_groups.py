"""Job queues on Apache Kafka: the rules of `tests/spec/share_rules.py`, and the features that Kafka lacks."""

import asyncio
import json
import subprocess
import sys
import threading
import time
from base64 import urlsafe_b64encode
from functools import partial

import pytest

pytest.importorskip("confluent_kafka", minversion="2.16")

import streamlog
import streamlog.aio
from benchmarks.kafka_brokers import kafka_brokers, restart_brokers
from streamlog import errors
from streamlog.client.queues.failed_jobs import failed_names, retry_failed
from streamlog.errors import UnsupportedOperationError
from tests.integration.kafka.broker import LIGHT, PASSWORDS
from tests.spec.share_rules import (
    RULES,
    SHORT_LOCK_MS,
    World,
    counts,
    raw_broker_failure,
    raw_groups_shrink_until_the_limit,
)
from tests.support.waiting import until
from tests.wire.wire_client import WireClient


@pytest.fixture
def world(connected, kafka, name):
    with World(connected, name, lambda: kafka[0], time.sleep, None) as created:
        yield created


@pytest.mark.parametrize("rule", [rule for rule in RULES if rule is not raw_broker_failure])
def test_rule(rule, world):
    if rule is raw_groups_shrink_until_the_limit:  # other clients also get the extra delivery
        world.queue = partial(world.queue, delivery_count_limit=4)
    rule(world)


@pytest.mark.usefixtures("kafka")
def test_rule_for_a_broker_failure(tmp_path):
    processes = []
    with (
        kafka_brokers(tmp_path, 1, LIGHT, processes) as address,
        streamlog.connect(f"kafka://{address}") as cluster,
        World(
            cluster, "jobs", lambda: address, time.sleep, lambda: restart_brokers(address, processes)
        ) as world,
    ):
        raw_broker_failure(world)

        def handle(job):
            seen.append(job.value)
            if len(seen) == 3:
                world.restart()

        seen = []
        World(cluster, "running", None, None, None).queue(6).run(handle, stop_at_end=True)
        assert set(seen) == set(range(6))


def test_run_with_backoff_dead_letters_and_scheduled_jobs(world):
    jobs, seen = world.queue(20, delivery_count_limit=4, dead_letters=world.dead), []
    jobs.schedule(world.name, b"20", delay=0, partition=0)
    jobs.schedule(world.name, b"21", delay=3600)

    def handle(job):
        seen.append(job)
        if job.value == 7 or (job.value == 8 and job.delivery_count < 3):
            raise ValueError("no route")

    jobs.run(
        handle, workers=4, backoff=0.5, stop_at_end=True
    )  # the first delay is held, the others are copies
    firsts = [(number, 1) for number in range(21)]
    assert counts(seen) == sorted([*firsts, (7, 2), (7, 3), (7, 4), (8, 2), (8, 3)])
    assert len({(job.timestamp, job.headers) for job in seen if job.value == 7}) == 1
    assert world.letters() == [7]
    assert (jobs.status().waiting, jobs.status().delayed) == (0, 1)
    other = world.cluster.share_group(f"{world.name}-other", world.name, value_deserializer="json")
    with other.consumer(stop_at_end=True) as consumer:
        assert counts(consumer) == firsts


def test_workers_share_one_batch(world):
    together, seen = threading.Barrier(4), []
    world.queue(4).run(lambda job: (seen.append(job), together.wait(20)), workers=4, stop_at_end=True)
    assert counts(seen) == [(number, 1) for number in range(4)]


def test_jobs_that_wait_longer_than_their_lock_lose_no_attempt(world, caplog):
    jobs, seen = world.queue(12, record_lock_duration_ms=SHORT_LOCK_MS), []
    jobs.run(lambda job: (seen.append(job), world.pass_time(0.4)), stop_at_end=True)
    assert counts(seen) == [(number, 1) for number in range(12)]
    assert "the topic grows" in caplog.text


def test_handler_that_outlasts_its_lock_is_reported(world, caplog):
    def handle(job):
        seen.append(job)
        until(lambda: "cannot renew" in caplog.text)
        world.pass_time(0.5)

    seen = []
    world.queue(1, record_lock_duration_ms=SHORT_LOCK_MS).run(handle, stop_at_end=True)
    assert counts(seen) == [(0, 1), (0, 2)]


def test_asyncio(world, url):
    async def handle(job):
        seen.append(job)
        assert job.value or job.delivery_count > 1

    async def main():
        async with streamlog.aio.connect(url) as cluster:
            jobs = cluster.share_group(world.name, world.name, value_deserializer="json")
            await jobs.run(handle, workers=3, backoff=0.1, stop_at_end=True)

    seen = []
    world.queue(2)
    asyncio.run(main())
    assert counts(seen) == [(0, 1), (0, 2), (1, 1)]


@pytest.mark.parametrize(("workers", "limit", "has_letters"), [(1, 5, True), (4, 2, False), (8, 5, True)])
def test_job_that_kills_its_worker_dies_alone(world, url, workers, limit, has_letters):
    dead = world.dead if has_letters else None
    world.queue(
        7,
        dead_letters=dead,
        delivery_count_limit=limit,
        record_lock_duration_ms=min(workers, 4) * SHORT_LOCK_MS,
    )
    program = (
        f"import os, time, streamlog; jobs = streamlog.connect({url!r}).share_group({world.name!r}, {world.name!r});"
        "jobs.run(lambda job: os._exit(9) if job.value == b'2' else time.sleep(0.1) or os.write(1, job.value),"
        f"workers={workers}, stop_at_end=True)"
    )
    runs = []
    for _ in range(limit + 1):
        runs.append(
            subprocess.run(
                [sys.executable, "-c", program], timeout=120, check=False, capture_output=True, text=True
            )
        )
        with WireClient(world.address()) as client:  # instead of waiting 45 s for the session to expire
            [group] = client.call("ShareGroupDescribe", 1, group_ids=[world.name])["groups"]
            for member in group["members"]:
                client.call(
                    "ShareGroupHeartbeat",
                    1,
                    group_id=world.name,
                    member_id=member["member_id"],
                    member_epoch=-1,
                )
    assert [run.returncode for run in runs] == [9] * limit + [0]
    assert set("".join(run.stdout for run in runs)) == set("013456")
    assert world.letters() == [2] if has_letters else "is dropped" in runs[-1].stderr


def test_copies_fit_the_topic_and_fail_separately(world):
    jobs = world.queue(0)
    with world.cluster.producer(linger_ms=10_000) as producer:
        for number in range(50):
            producer.send(world.name, b"%d" % number + b" " * 3_000 * (number == 9), partition=0)
    world.cluster.topic(world.name).alter_config({"max.message.bytes": 2_000})
    jobs.run(lambda job: jobs.stop(), workers=1)
    assert world.rest() == [(number, 1 + (number == 9)) for number in range(1, 50)]


def test_uncopied_jobs_end_the_run_at_their_limit_and_are_kept_as_failed(world):
    jobs, seen = world.queue(12, delivery_count_limit=2, record_lock_duration_ms=SHORT_LOCK_MS), []
    world.cluster.topic(world.name).alter_config({"cleanup.policy": "compact"})
    with pytest.raises(UnsupportedOperationError, match="cannot copy a job"):
        jobs.run(lambda job: (seen.append(job), world.pass_time(0.3)), workers=1, stop_at_end=True)
    assert world.rest() == []
    assert sorted([*(job.value for job in seen), *(job.value for job in jobs.failed())]) == list(range(12))


def test_uncopied_job_is_retried_and_then_kept_as_failed(world, caplog):
    jobs = world.queue(1, delivery_count_limit=2)
    world.cluster.topic(world.name).alter_config({"cleanup.policy": "compact"})
    with pytest.raises(ZeroDivisionError):
        jobs.run(lambda job: 1 / 0, on_error="raise", backoff=1, stop_at_end=True)
    assert "stays locked" in caplog.text and "will count as failed" in caplog.text
    assert world.rest() == []
    assert len(list(jobs.failed())) == 1


def test_retry_ends_with_its_topic(world):
    world.queue(1)
    with world.consumer() as consumer:
        consumer.acknowledge(consumer.poll(30), "release", delay=4)
    world.cluster.delete_topic(world.name)
    world.cluster.create_topic(world.name, partitions=2)
    assert world.rest() == []


def test_missing_topic_other_retries_and_deletion_are_reported(world, caplog):
    jobs = world.queue(1)
    with world.consumer() as consumer:
        consumer.acknowledge(consumer.poll(30), "release", delay="1h")
    with world.cluster.share_group(world.name, "missing-jobs").consumer() as consumer:
        consumer.poll(0.1)
    other = world.cluster.create_topic(f"{world.name}-other")
    with world.cluster.share_group(world.name, other.name).consumer(stop_at_end=True) as consumer:
        consumer.poll(0.1)
    until(lambda: not jobs.status().members)
    jobs.delete()
    for warning in ("does not exist", "other topics", "both the originals and the copies"):
        assert warning in caplog.text


def test_unsupported_acknowledgements_raise_and_keep_the_job(world):
    world.queue(1)
    with world.consumer() as consumer:
        [job] = consumer.poll(30)
        with pytest.raises(errors.UnsupportedOperationError, match="record_lock_duration_ms"):
            consumer.acknowledge(job, "renew")
        world.cluster.topic(world.name).alter_config({"cleanup.policy": "compact"})
        with pytest.raises(errors.UnsupportedOperationError, match="compacted"):
            consumer.acknowledge(job, "release", delay=5)
    assert world.rest() == [(0, 2)]


def test_latest_skips_existing_jobs_with_a_warning(world, caplog):
    world.queue(2, auto_offset_reset="latest")
    assert world.rest() == [] and "can skip jobs" in caplog.text


def test_options_status_and_deletion(world):
    cluster, name = world.cluster, world.name
    jobs = world.queue(3, dead_letters=world.dead)
    assert (jobs.config.delivery_count_limit, jobs.config.isolation_level) == (5, "read_committed")
    with pytest.raises(errors.ConfigError, match=r"delivery_count_limit \+ 1"):
        cluster.share_group(name, delivery_count_limit=10)
    assert cluster.share_group(name, dead_letters=None).config.delivery_count_limit == 5
    assert name in cluster.share_groups and name not in cluster.groups
    with world.consumer() as consumer:
        consumer.acknowledge(consumer.poll(30), "release", delay="1h")
        assert (jobs.status().waiting, jobs.status().delayed, jobs.status().members) == (0, 3, 1)
        with pytest.raises(errors.NonEmptyGroupError):
            jobs.delete()
    assert jobs.status().oldest_age is None
    with cluster.producer() as producer:
        producer.send(name, b"3", partition=1, timestamp=int(time.time() - 86_400) * 1000)
    assert (jobs.status().waiting, jobs.status().oldest_age // 3600) == (1, 24)
    until(lambda: not jobs.status().members)
    jobs.delete()
    assert (name in cluster.share_groups, jobs.config.dead_letters, jobs.status().delayed) == (False, None, 0)


def test_consumer_group_of_the_same_name_is_left_alone(world):
    cluster, name = world.cluster, world.name
    cluster.consumer_group(name, [name]).reset_offsets("earliest")
    for call in (lambda: world.queue(0), cluster.share_group(name).delete):
        with pytest.raises(errors.GroupIdNotFoundError, match="consumer group"):
            call()
    assert name in cluster.groups


@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER"])
def test_queue_with_authentication(world, guarded_url, mechanism):
    claims = json.dumps({"sub": "alice", "exp": (expiry := time.time() + 3600)}).encode()
    token = "".join(
        urlsafe_b64encode(part).decode().rstrip("=") + "." for part in (b'{"alg":"none"}', claims)
    )
    options = {
        "PLAIN": {"sasl_username": "alice", "sasl_password": PASSWORDS["alice"]},
        "OAUTHBEARER": {"oauth_cb": lambda _: (token, expiry)},
    }[mechanism]
    with streamlog.connect(
        guarded_url, security_protocol="SASL_PLAINTEXT", sasl_mechanism=mechanism, **options
    ) as world.cluster:
        world.queue(1)
        assert world.rest() == [(0, 1)]


def test_periodic_and_cancelled_jobs_retries_and_operations(connected, name):
    connected.create_topic(name, 2)
    dead, attempts, ticks = f"{name}.dead", [], []
    jobs = connected.share_group(
        name, [name], dead_letters=dead, delete_finished=True, value_deserializer="str"
    )
    for _ in range(2):
        jobs.schedule(name, b"tick", id="tick", every="1s")
    jobs.schedule(name, b"replaced", id="failing", delay="1h")
    jobs.schedule(name, b"failing", id="failing", delay=-1)
    jobs.schedule(name, b"rejected", delay=0)
    assert jobs.cancel(jobs.schedule(name, b"cancelled", delay=0))
    assert sorted(job.value for job in jobs.scheduled()) == ["failing", "rejected", "tick"]

    def handle(job):
        if job.value == "tick":
            ticks.append((job.partition, job.offset))
            if len(ticks) > 1 and len(failed_names(connected, name, dead)) == 2:
                jobs.stop()
            return
        attempts.append((job.value, job.delivery_count))
        raise streamlog.Reject("no") if job.value == "rejected" else streamlog.Retry(after=0)

    jobs.run(handle, retries=10, timeout="10s")  # more attempts than the brokers allow by default
    assert sorted(attempts) == [*(("failing", count) for count in range(1, 12)), ("rejected", 1)]
    assert (jobs.cancel("tick"), jobs.cancel("failing"), list(jobs.scheduled())) == (True, False, [])
    assert any(partition.log_start_offset for partition in connected.topic(name))
    assert retry_failed(connected, name) == (2, 0)
    until(lambda: not jobs.status().members)
    assert connected.share_group(name).purge() >= 2
    attempts.clear()
    jobs.run(handle, stop_at_end=True)
    assert not attempts
