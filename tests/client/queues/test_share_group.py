"""Share groups through the public API."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
from streamlog import errors
from streamlog.backends.local import share_membership
from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import link
from streamlog.connectors import resend
from streamlog.core.share.schedule_topic import schedule_name
from streamlog.testing import MovingClock, Simulation
from tests.support.sharing import guest_of, open_guest
from tests.support.waiting import until


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture(params=[{}, {"shared": True}, {"brokers": 3}], ids=["exclusive", "shared", "replicated"])
def cluster(request, tmp_path, clock):
    with streamlog.open(tmp_path / "data", sync="off", runtime=clock.runtime(), **request.param) as opened:
        opened.create_topic("jobs", partitions=2)
        yield opened


@pytest.fixture(params=[1, 3])
def simulated_guest(request, tmp_path):
    with guest_of(tmp_path / "data", brokers=request.param, sync="off", runtime=Simulation(seed=1)) as guest:
        guest.create_topic("jobs", partitions=2)
        yield guest


def send(cluster, numbers):
    with cluster.producer() as producer:
        for number in numbers:
            producer.send("jobs", b"%d" % number, partition=number % 2)


def queue(cluster, **options):
    return cluster.share_group("workers", "jobs", value_deserializer="json", **options)


def counts(jobs):
    return sorted((job.value, job.delivery_count) for job in jobs)


def letters(cluster):
    return {
        record.value: dict(record.headers)["__connect.errors.exception.message"].decode()
        for partition in cluster.topic("dead")
        for record in partition.read(0)
    }


def test_run_retries_writes_letters_and_takes_resent_jobs(cluster):
    send(cluster, range(40))
    attempts = Counter()

    def handle(job):
        attempts[job.value] += 1
        if job.value == 7 or (job.value == 8 and job.delivery_count < 3):
            raise ValueError("no route")

    jobs = queue(cluster, dead_letters="dead")
    report = jobs.run(handle, workers=4, backoff=0.001, stop_at_end=True)
    assert attempts == dict.fromkeys(range(40), 1) | {7: 5, 8: 3}
    assert (report.records, report.skipped, letters(cluster)) == (40, 1, {b"7": "no route"})
    assert jobs.status() == streamlog.QueueStatus(0, 0, 0, 1, None, 0)
    assert jobs.status() != streamlog.QueueStatus(0, 0, 0, 1, None, 0, failed=0)
    resend(cluster, "dead")
    again, others = [], []
    jobs.run(again.append, stop_at_end=True)
    cluster.share_group("others", "jobs").run(others.append, stop_at_end=True)
    assert counts(again) == [(7, 1)] and len(others) == 40
    assert cluster.share_groups == ["others", "workers"]


def test_late_acknowledgement_changes_nothing(cluster, clock):
    send(cluster, range(2))
    jobs = queue(cluster, dead_letters="dead", record_lock_duration_ms=100_000)
    with jobs.consumer() as late, jobs.consumer() as other:
        expired = late.poll()
        clock.advance(101)
        held = other.poll(30)
        with pytest.raises(errors.InvalidRecordStateError):
            late.acknowledge(expired, "reject")
        other.acknowledge(held)
    assert {job.delivery_count for job in held} == {2} and letters(cluster) == {}


def test_delayed_jobs_hold_no_locks(cluster, clock):
    send(cluster, range(6))
    jobs = queue(cluster, partition_max_record_locks=1)
    with jobs.consumer() as consumer:
        for first in (0, 2, 4):
            held = consumer.poll()
            assert counts(held) == [(first, 1), (first + 1, 1)]
            consumer.acknowledge(held, "release", delay="1h")
        assert consumer.poll(0) == [] and jobs.status().delayed == 6
        clock.advance(3600)
        assert {job.delivery_count for job in consumer.poll(30)} == {2}


def test_slow_handler_keeps_its_lock_and_holds_up_no_other_job(cluster, clock):
    send(cluster, range(200))
    seen, may_finish = [], threading.Event()

    def handle(job):
        seen.append(job)
        if job.value == 100:
            may_finish.wait(60)

    jobs = queue(cluster)
    with ThreadPoolExecutor() as pool:
        running = pool.submit(jobs.run, handle, workers=2, stop_at_end=True)
        try:
            until(lambda: len(seen) == 200 and jobs.status().running == 1)
            if len(cluster.brokers) == 1:
                clock.advance(3600)
            assert jobs.status().running == 1
        finally:
            may_finish.set()
        assert running.result().records == 200
    assert counts(seen) == [(number, 1) for number in range(200)]


def test_exception_in_a_loop_releases_only_its_job(cluster):
    send(cluster, range(20))
    done = []
    with queue(cluster).consumer(stop_at_end=True) as consumer:
        with pytest.raises(ZeroDivisionError):
            for job in consumer:
                done.append(1 / (job.value - 6) and job)
        done += consumer
    assert counts(done) == [(number, 1 + (number == 6)) for number in range(20)]


def test_unreadable_job_dies_alone(cluster):
    with cluster.producer() as producer:
        producer.send("jobs", b"text", partition=0)
    send(cluster, range(4))
    seen = []
    with pytest.raises(errors.DeserializationError):
        queue(cluster).run(seen.append, on_error="raise", stop_at_end=True)
    queue(cluster).run(seen.append, dead_letters="dead", stop_at_end=True)
    assert counts(seen) == [(number, 1) for number in range(4)] and list(letters(cluster)) == [b"text"]


def test_changes_of_the_topic_lose_nothing_silently(cluster, caplog):
    send(cluster, range(4))
    jobs, seen = queue(cluster, auto_offset_reset="latest"), []
    send(cluster, range(4, 10))
    cluster.topic("jobs")[0].delete_records(4)
    assert jobs.run(seen.append, stop_at_end=True).missed == 2
    until(lambda: "up to 2 records of jobs-0 were deleted" in caplog.text)
    cluster.delete_topic("jobs")
    cluster.create_topic("jobs", partitions=3)
    send(cluster, range(10, 12))
    jobs.run(seen.append, stop_at_end=True)
    assert sorted(job.value for job in seen) == [5, 7, 8, 9, 10, 11]


def test_scheduled_job_runs_when_it_is_due(cluster, clock):
    jobs, seen = queue(cluster, value_serializer="json"), []
    jobs.schedule("jobs", 1, delay=3600)
    jobs.run(seen.append, stop_at_end=True)
    assert seen == [] and jobs.status().delayed == 1
    clock.advance(3600)
    jobs.run(seen.append, stop_at_end=True)
    assert counts(seen) == [(1, 1)] and jobs.status() == streamlog.QueueStatus(0, 0, 0, 0, None, 0)


def test_reader_sees_the_stored_state(cluster):
    send(cluster, range(6))
    jobs = queue(cluster, delivery_count_limit=9)
    with jobs.consumer() as consumer, streamlog.open(cluster.path, mode="r") as reader:
        consumer.acknowledge(consumer.poll(max_records=3)[0], "release", delay=100)
        stored = reader.share_group("workers")
        until(lambda: stored.status().delayed == 1)
        assert (stored.status().waiting, stored.status().running, stored.config.delivery_count_limit) == (
            3,
            2,
            9,
        )
        with pytest.raises(errors.NonEmptyGroupError):
            jobs.delete()
    jobs.delete()
    assert cluster.share_groups == [] and jobs.config.delivery_count_limit == 5


def test_restart_of_the_only_broker_repeats_no_job(tmp_path):
    seen = []
    for first in (0, 8):
        with streamlog.open(tmp_path, sync="off") as cluster:
            cluster.create_topic("jobs", partitions=2, exist_ok=True)
            for start in (first, first + 4):
                send(cluster, range(start, start + 4))
                queue(cluster).run(seen.append, stop_at_end=True)
                cluster.brokers[0].stop()
                cluster.brokers[0].start()
    assert counts(seen) == [(number, 1) for number in range(16)]


def test_jobs_behind_an_unreadable_one_are_not_returned_after_their_locks_expire(cluster, clock):
    with cluster.producer() as producer:
        producer.send("jobs", b"text", partition=0)
    send(cluster, range(4))
    with queue(cluster).consumer() as paused:
        with pytest.raises(errors.DeserializationError):
            paused.poll()
        clock.advance(31)
        assert cluster.share_group("workers", "jobs").run(id, stop_at_end=True).records == 5
        assert paused.poll(0) == []


def test_commit_does_not_accept_the_job_of_a_wrapped_loop(cluster):
    send(cluster, range(2))
    with queue(cluster).consumer() as consumer:
        numbered = enumerate(consumer)
        next(numbered)
        consumer.commit()
    assert queue(cluster).status().waiting == 2


def test_old_job_does_not_acknowledge_a_later_delivery(cluster):
    send(cluster, [0])
    with queue(cluster).consumer() as consumer:
        [old] = consumer.poll()
        consumer.acknowledge(old, "release")
        [new] = consumer.poll()
        with pytest.raises(errors.InvalidRecordStateError):
            consumer.acknowledge(old)
        consumer.acknowledge(new)


def test_job_whose_record_is_deleted_meanwhile_gets_its_letter(cluster):
    send(cluster, [0])

    def fail(job):
        cluster.topic("jobs")[0].delete_records(1)
        cluster.create_topic("other")
        raise ValueError("no route")

    queue(cluster, stop_at_end=True).run(fail, retries=0, dead_letters="dead")
    assert letters(cluster) == {b"0": "no route"}


def test_wakeup_ends_a_loop_with_a_backlog(cluster):
    send(cluster, range(10))
    with queue(cluster).consumer() as consumer:
        assert [consumer.wakeup() for _ in consumer] == [None]
        assert queue(cluster).status().waiting == 9


def test_handle_stores_its_options_again_only_for_a_deleted_group(cluster):
    old, new = queue(cluster, delivery_count_limit=2), queue(cluster, delivery_count_limit=9)
    old.consumer().close()
    assert old.config.delivery_count_limit == 9
    new.delete()
    old.consumer().close()
    assert old.config.delivery_count_limit == 2


def test_resend_refuses_a_consumer_group_with_the_same_name(cluster):
    send(cluster, [0])
    cluster.consumer_group("workers", "jobs").run(id, stop_at_end=True)
    queue(cluster).run(lambda job: 1 / job.value, retries=0, dead_letters="dead", stop_at_end=True)
    with pytest.raises(errors.ConfigError, match="both the consumer group and the share group"):
        resend(cluster, "dead")
    resend(cluster, "dead", to="jobs")
    assert sum(partition.high_watermark for partition in cluster.topic("jobs")) > 1


def test_status_of_scheduled_jobs_waits_for_a_new_leader():
    with streamlog.open(":memory:", brokers=3, runtime=Simulation(1)) as cluster:
        cluster.create_topic("jobs", partitions=2, replication_factor=3)
        jobs = queue(cluster)
        jobs.schedule("jobs", b"1", delay=3600)
        cluster.brokers[cluster.topic(schedule_name("workers"))[0].leader].crash()
        assert jobs.status().delayed == 1


@pytest.mark.exclusive("injects faults")
def test_full_disk_loses_no_release_and_leaves_no_member(clock):
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        cluster.create_topic("jobs", partitions=2)
        send(cluster, range(20))
        jobs, fill_disk = queue(cluster), cluster.brokers[0].fill_disk
        with jobs.consumer(stop_at_end=True) as consumer:
            for job in consumer:
                if job.offset % 2:
                    fill_disk(True)
                    with pytest.raises(errors.DiskFullError):
                        consumer.acknowledge(job, "reject")
                    fill_disk(False)
        send(cluster, [0])
        with pytest.raises(errors.DiskFullError), jobs.consumer() as consumer:
            consumer.poll()
            fill_disk(True)
        clock.advance(31)
        assert (jobs.status().dead, jobs.status().waiting) == (10, 1)
        fill_disk(False)
        until(lambda: clock.advance(1) or jobs.status().members == 0)


def test_loop_that_renews_a_lock_holds_no_other_jobs(cluster):
    send(cluster, range(10))
    jobs = queue(cluster)
    with jobs.consumer(stop_at_end=True) as consumer:
        with pytest.raises(errors.NonEmptyGroupError):
            jobs.delete()
        for job in consumer:
            if job.offset:
                consumer.acknowledge(job, "renew")
                assert (job.delivery_count, jobs.status().running) == (1, 1)


def test_jobs_after_an_open_transaction_are_reported(caplog):
    with streamlog.open(":memory:", runtime=Simulation(1)) as cluster:
        cluster.create_topic("jobs", partitions=2)
        with cluster.producer(transactional_id="slow") as producer, producer.transaction():
            producer.send("jobs", b"9", partition=0).result()
            send(cluster, range(2))
            assert queue(cluster).run(id, stop_at_end=True).records == 1
            assert "open transaction in jobs-0" in caplog.text and queue(cluster).status().waiting == 2


def test_corrupt_scheduled_job_stops_no_other(tmp_path, caplog):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("jobs", partitions=2)
        for value in (b"12345678", b"1"):
            queue(cluster).schedule("jobs", value, delay=0)
    for file in tmp_path.rglob("data.mdb"):
        file.write_bytes(file.read_bytes().replace(b"12345678", b"02345678"))
    with streamlog.open(tmp_path, sync="off") as cluster, queue(cluster).consumer(stop_at_end=True) as jobs:
        assert counts(jobs) == [(1, 1)] and "skipping a corrupt batch" in caplog.text


@pytest.mark.exclusive("listens")
def test_kafka_client_deletes_the_scheduled_jobs_with_their_group():
    admin = pytest.importorskip("confluent_kafka.admin")
    with streamlog.open(":memory:") as cluster, cluster.listen(port=0) as listener:
        cluster.create_topic("jobs", partitions=2)
        queue(cluster).schedule("jobs", b"1", delay=3600)
        client = admin.AdminClient({"bootstrap.servers": listener.bootstrap_servers})
        client.delete_consumer_groups(["workers"])["workers"].result(60)
        assert queue(cluster).status().delayed == 0


@pytest.mark.exclusive("injects faults")
def test_request_outlasts_a_jump_of_the_clock(clock, monkeypatch):
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        cluster.create_topic("jobs", partitions=2)
        send(cluster, [0])

        def time_out(*_):
            monkeypatch.undo()
            clock.advance(3600)
            raise errors.StreamlogTimeoutError("no response")

        with queue(cluster).consumer() as consumer:
            monkeypatch.setattr(backend_of(cluster), "call_share", time_out)
            assert counts(consumer.poll()) == [(0, 1)]


def test_scheduled_job_outlives_its_partition(cluster):
    queue(cluster).schedule("jobs", b"1", delay=0, partition=1)
    cluster.delete_topic("jobs")
    cluster.create_topic("jobs", partitions=1)
    assert queue(cluster).run(id, stop_at_end=True).records == 1


@pytest.mark.exclusive("limits the store")
def test_full_store_stops_only_the_scheduled_jobs(tmp_path, caplog):
    with streamlog.open(tmp_path, sync="off", disk_bytes_max=8 << 20) as cluster:
        cluster.create_topic("jobs", partitions=2)
        jobs, sent = cluster.share_group("workers", "jobs"), []
        jobs.schedule("jobs", b"due", delay=0)
        with pytest.raises(errors.StoreFullError), cluster.producer() as producer:
            while True:
                sent.append(producer.send("jobs", bytes(20_000)).result())
        assert jobs.run(id, stop_at_end=True).records == len(sent) > 0
        assert "were not enqueued" in caplog.text


def test_scheduled_jobs_run_if_the_parent_process_had_their_index(cluster, monkeypatch):
    def inherited(*_):
        raise errors.StoreForkedError("the store was opened before the fork")

    monkeypatch.setattr(streamlog.Cluster, "state_store", inherited)
    queue(cluster).schedule("jobs", b"1", delay=0)
    assert queue(cluster).run(id, stop_at_end=True).records == 1


def test_handler_can_use_a_share_consumer_while_the_owner_is_slow(tmp_path, monkeypatch):
    """The handler's frame between streamlog's frames must not be taken for a finalizer that holds a lock."""
    monkeypatch.setattr(link, "WAIT_POLL_MS", 0)  # Every wait now counts as a long one.
    monkeypatch.setattr(link.Link, "receive_for", lambda *_: None)
    with streamlog.open(tmp_path, shared=True, sync="off") as owner, open_guest(tmp_path) as guest:
        owner.create_topic("jobs", partitions=2)
        send(owner, range(2))
        taken = []

        def handle(record):
            with queue(guest).consumer(stop_at_end=True) as consumer:
                taken.extend(job.value for job in consumer)

        owner.consumer_group("outer", "jobs").run(handle, stop_at_end=True, retries=0)
    assert sorted(taken) == [0, 1]


@pytest.mark.parametrize("simulated_guest", [3], indirect=True)
def test_member_that_finishes_the_last_job_sends_no_empty_fetch(simulated_guest, monkeypatch):
    """With one broker, it does send one, instead of reading the bounds of the logs."""
    cluster, requests, call = simulated_guest, [], share_membership.call
    monkeypatch.setattr(share_membership, "call", lambda *given: requests.append(given[2]) or call(*given))
    with queue(cluster).consumer() as consumer:
        requests.clear()
        for number in range(4):
            send(cluster, [number])
            assert counts(consumer.poll(0)) == [(number, 1)]
            consumer.commit()
            assert not consumer.poll(0)
        assert len(requests) == 8
        assert not consumer.poll(1)
        assert len(requests) > 8


def test_member_that_has_finished_its_jobs_gets_one_that_another_releases(simulated_guest):
    cluster = simulated_guest
    with queue(cluster).consumer() as first, queue(cluster).consumer() as second:
        send(cluster, [0])
        [held] = first.poll(0)
        send(cluster, [1])
        assert counts(second.poll(0)) == [(1, 1)]
        second.commit()
        first.acknowledge(held, "release")
        first.commit()
        assert counts(second.poll(0)) == [(0, 2)]
