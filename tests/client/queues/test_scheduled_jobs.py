"""Scheduled jobs with IDs, and periodic jobs."""

import asyncio
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

import streamlog
import streamlog.aio
from streamlog import errors
from streamlog.client.scheduling import schedule, transfer
from streamlog.client.scheduling.recurrence import Recurrence, microseconds_of
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.services.internals import admin_of
from streamlog.connectors import resend
from streamlog.core.share.schedule_topic import schedule_name
from streamlog.testing import MovingClock
from tests.promises.archives import archives, extract, open_after
from tests.support.backend_kinds import cluster_of_kind, skip_without_kafka_queues

BERLIN = ZoneInfo("Europe/Berlin")


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(clock):
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        cluster.create_topic("jobs", 2, retention_ms=-1)
        yield cluster


@pytest.fixture
def jobs(cluster):
    return cluster.share_group("g", ["jobs"], value_serializer="str", value_deserializer="str")


def run(jobs):
    values = []
    jobs.run(lambda job: values.append(job.value), stop_at_end=True)
    return sorted(values)


def test_jobs_are_listed_replaced_and_cancelled_by_id(jobs, clock):
    generated = jobs.schedule("jobs", "generated", delay="3h")
    assert jobs.schedule("jobs", "old", id="é/1", delay="1h") == "é/1"
    jobs.schedule("jobs", "new", id="é/1", delay="2h")
    jobs.schedule("jobs", "cancelled", id="2", delay="1h")
    jobs.schedule("jobs", "late", id="3", delay=timedelta(hours=-19))
    assert [jobs.cancel(name) for name in ("2", "2", "unknown")] == [True, False, False]
    listed = list(jobs.scheduled())
    assert [(job.id, job.topic, job.value) for job in listed] == [
        ("3", "jobs", "late"),
        ("é/1", "jobs", "new"),
        (generated, "jobs", "generated"),
    ]
    assert listed[1].due.timestamp() == pytest.approx(clock.wall_ms() / 1000 + 7200, abs=60)
    clock.advance(5400)
    assert jobs.status().oldest_age == pytest.approx(5400, abs=60)
    assert (run(jobs), jobs.cancel("3"), jobs.status().delayed) == (["late"], False, 2)
    jobs.schedule("jobs", "again", id="2", delay=0)
    clock.advance(7200)
    assert run(jobs) == ["again", "generated", "new"]
    assert not list(jobs.scheduled())


def test_listing_ends_although_jobs_are_moved_later(jobs, monkeypatch):
    monkeypatch.setattr(schedule, "PAGE_JOBS", 2)
    ids, seen = [jobs.schedule("jobs", "x", delay=60 + number) for number in range(5)], []
    for job in jobs.scheduled():
        seen.append(jobs.schedule("jobs", "x", id=job.id, at=job.due + timedelta(hours=1)))
        assert len(seen) <= 5
    assert seen == ids


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"every": "10m"}, "a name for the periodic job"),
        ({"id": "a", "cron": "61 3 * * *"}, "bad minute"),
        ({"id": "a", "cron": "0 0 * 2 MON#5 x y"}, "number of fields"),
        ({"id": "a", "cron": "0 3 * * *", "timezone": "Europe/Berlim"}, "timezone"),
        ({"id": "a", "every": "1h", "timezone": "UTC"}, "unless cron"),
        ({"id": "a", "every": 0}, "at least 1 ms"),
        ({"id": "a", "every": 1, "delay": 1}, "exactly one"),
        ({"id": 7, "delay": 1}, "a string"),
        ({"id": "x" * 256, "delay": 1}, "255 bytes"),
    ],
)
def test_invalid_arguments(jobs, arguments, message):
    with pytest.raises(errors.ConfigError, match=message):
        jobs.schedule("jobs", "x", **arguments)
    assert not list(jobs.scheduled())


def test_declaring_a_periodic_job_again_neither_duplicates_nor_postpones_it(jobs, clock):
    for minutes, value, expected in [
        (0, "a", []),
        (9, "a", []),
        (2, "b", ["b"]),
        (0, "b", []),
        (95, "b", ["b"]),
    ]:
        clock.advance(60 * minutes)
        jobs.schedule("jobs", value, id="sync", every="10m")
        assert run(jobs) == expected
    [job] = jobs.scheduled()
    assert job.due.timestamp() - clock.wall_ms() / 1000 == pytest.approx(240, abs=60)
    jobs.schedule("jobs", "c", id="sync", every="1h")
    clock.advance(1800)
    assert (run(jobs), jobs.cancel("sync")) == ([], True)
    clock.advance(7200)
    assert (run(jobs), jobs.status().delayed) == ([], 0)


def test_declaration_that_was_delayed_does_not_repeat_an_occurrence(jobs, clock, monkeypatch):
    write = schedule.Writer.write

    def write_late(*arguments):
        write(*arguments)
        clock.advance(601)
        assert run(jobs) == ["x"]
        return write(*arguments)

    monkeypatch.setattr(schedule.Writer, "write", write_late)
    jobs.schedule("jobs", "x", id="sync", every="10m")
    assert run(jobs) == []


@pytest.mark.parametrize("day", ["2031-03-30", "2031-10-26"])
def test_nightly_job_runs_once_when_daylight_saving_time_changes(jobs, clock, day):
    clock.set_wall_ms(int(datetime.fromisoformat(f"{day}T01:10").replace(tzinfo=BERLIN).timestamp() * 1000))
    ran = []
    for _ in range(6):  # a worker restarts every half hour, also in the hour that is missing or repeated
        for hour in (2, 3):
            jobs.schedule("jobs", str(hour), id=str(hour), cron=f"30 {hour} * * *", timezone="Europe/Berlin")
        clock.advance(1800 if ran else 5400)
        ran += run(jobs)
    assert ran == ["2", "3"]
    tomorrow = datetime.fromisoformat(f"{day}T02:30").replace(tzinfo=BERLIN) + timedelta(days=1)
    assert [job.due for job in jobs.scheduled()] == [tomorrow, tomorrow + timedelta(hours=1)]


def test_occurrence_is_not_repeated_in_the_repeated_hour():
    second_time = datetime(2031, 10, 26, 2, 10, tzinfo=BERLIN, fold=1)
    due_us = Recurrence("30 2 * * *", "Europe/Berlin").next_us(microseconds_of(second_time), 0)
    assert due_us == microseconds_of(datetime(2031, 10, 27, 1, 30, tzinfo=UTC))


@pytest.mark.parametrize("change", ["cancel", "replace"])
def test_change_after_the_mover_has_chosen_a_job_wins(jobs, monkeypatch, change):
    move, results = transfer.Transfer.move, []

    def move_late(*arguments):
        if not results:
            results.append(
                jobs.cancel("a") if change == "cancel" else jobs.schedule("jobs", "new", id="a", delay=0)
            )
        return move(*arguments)

    monkeypatch.setattr(transfer.Transfer, "move", move_late)
    jobs.schedule("jobs", "old", id="a", delay=0)
    jobs.schedule("jobs", "other", delay=0)
    ran = sorted(run(jobs) + run(jobs))  # the replacement can be due after the first run has started
    assert (ran, results) == ((["other"], [True]) if change == "cancel" else (["new", "other"], ["a"]))


@pytest.mark.parametrize("compacts", [False, True])
def test_cancel_that_the_mover_overtakes_returns_false(cluster, jobs, clock, monkeypatch, compacts):
    jobs.schedule("jobs", "x", id="a", delay=0)
    write = schedule.Writer.write

    def write_late(*arguments):
        assert run(jobs) == ["x"]
        offset = write(*arguments)
        if compacts:
            clock.advance(8 * 86400)
            admin_of(cluster).compact(schedule_name("g"))
        return offset

    monkeypatch.setattr(schedule.Writer, "write", write_late)
    assert not jobs.cancel("a")


def test_cancellation_survives_compaction_while_no_worker_runs(cluster, jobs, clock):
    jobs.schedule("jobs", "cancelled", id="a", delay="10d")
    jobs.schedule("jobs", "kept", delay="10d")
    assert run(jobs) == []
    assert jobs.cancel("a")
    for _ in range(3):
        clock.advance(7 * 86400)
        admin_of(cluster).compact(schedule_name("g"))
    assert run(jobs) == ["kept"]
    assert {record.key: record.value for record in cluster.topic(schedule_name("g"))[0].read()}[
        b"\xffja"
    ] is None


def test_jobs_of_an_earlier_release_can_be_cancelled_and_replaced(tmp_path, monkeypatch):
    extract(archives("jobs")[0], tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(0, sync="off") as cluster:
        jobs = cluster.share_group("mailers", ["emails"])
        first, second = jobs.scheduled()
        assert (first.value, jobs.cancel(first.id)) == (b"in two hours", True)
        jobs.schedule("emails", b"later", id=second.id, delay="9h")
        assert [(job.id, job.value) for job in jobs.scheduled()] == [(second.id, b"later")]


@pytest.mark.parametrize(
    ("cron", "start", "expected"),
    [
        ("15 30 2 * * *", "10-26", ["10-26 02:30:15", "10-27 02:30:15"]),
        ("15,45 30 2 * * *", "03-30", ["03-30 03:00:15", "03-30 03:00:45", "03-31 02:30:15"]),
        ("5 0 */2 * * *", "10-26", ["10-26 00:00:05", "10-26 02:00:05", "10-26 02:00:05"]),
        ("*/30 * * * * *", "05-01", ["05-01 00:00:30", "05-01 00:01:00"]),
        ("@hourly", "05-01", ["05-01 01:00:00"]),
        ("@DAILY", "05-01", ["05-02 00:00:00"]),
        ("@weekly", "05-01", ["05-04 00:00:00", "05-11 00:00:00"]),
        ("@monthly", "05-01", ["06-01 00:00:00"]),
        ("@yearly", "05-01", ["01-01 00:00:00"]),
    ],
)
def test_seconds_and_aliases(cron, start, expected):
    time_us = microseconds_of(datetime.fromisoformat(f"2031-{start}").replace(tzinfo=BERLIN))
    for time in expected:
        time_us = Recurrence(cron, "Europe/Berlin").next_us(time_us, 0)
        assert f"{datetime.fromtimestamp(time_us / 1e6, BERLIN):%m-%d %H:%M:%S}" == time


def test_id_and_due_time_survive_postponement_retry_and_dead_letter(cluster, jobs, clock):
    jobs.schedule("jobs", "x", id="é", every="1h", headers={"own": b"1"})
    [scheduled], seen = jobs.scheduled(), []
    cluster.delete_topic("jobs")
    clock.advance("1h")
    with jobs.consumer() as consumer:
        schedule_of(cluster, "g").move_due(60_000)
        assert consumer.poll(0) == []
    cluster.create_topic("jobs", 2)
    clock.advance("5m")
    jobs.run(
        lambda job: seen.append(job) or 1 / 0, retries=1, backoff=0, dead_letters="dead", stop_at_end=True
    )
    for outcome in ("reject", "accept"):
        resend(cluster, "dead")
        with cluster.share_group("g", ["jobs"]).consumer(stop_at_end=True) as consumer:
            for job in consumer:
                seen.append(job)
                consumer.acknowledge(job, outcome)
    assert [(job.schedule_id, job.due, job.headers) for job in seen] == [
        ("é", scheduled.due, (("own", b"1"),))
    ] * 4


@pytest.mark.parametrize("skips", [True, False])
def test_occurrence_is_skipped_while_the_last_is_waiting_running_or_delayed(cluster, jobs, clock, skips):
    def pass_an_hour():
        jobs.schedule("jobs", "x", id="a", every="1h", skip_if_unfinished=skips)
        clock.advance("1h")
        jobs.consumer(stop_at_end=True).close()  # enqueues the due jobs

    def handle(job):
        jobs.stop()
        pass_an_hour()
        raise streamlog.Retry(after="61m")

    pass_an_hour()
    pass_an_hour()
    jobs.run(handle)
    pass_an_hour()
    clock.advance("2m")
    assert len(run(jobs)) == (1 if skips else 4)
    pass_an_hour()
    assert run(jobs) == ["x"]


def test_asyncio_skips_occurrences_too(clock):
    async def main():
        async with streamlog.aio.open(":memory:", runtime=clock.runtime()) as cluster:
            await cluster.create_topic("jobs", 2)
            jobs, seen = cluster.share_group("g", ["jobs"]), []
            await jobs.schedule("jobs", b"x", id="a", cron="@daily", skip_if_unfinished=True)
            clock.advance("24h")
            with pytest.raises(TypeError):
                await jobs.run(int, retries=0, on_error="raise")
            clock.advance("24h")
            await jobs.run(seen.append, stop_at_end=True)
            assert [(job.schedule_id, job.due.hour) for job in seen] == [("a", 0)]

    asyncio.run(main())


def test_impossible_schedules_are_rejected(cluster, jobs):
    cluster.create_topic("other")
    for topic, when, reason in [
        ("jobs", {"cron": "@reboot"}, "@daily"),
        ("jobs", {"delay": 1}, "with cron or every"),
        ("other", {"every": 1}, "that this group reads"),
    ]:
        with pytest.raises(errors.ConfigError, match=reason):
            jobs.schedule(topic, "x", id="a", skip_if_unfinished=True, **when)


def test_kafka_cannot_skip_unfinished_jobs(tmp_path):
    skip_without_kafka_queues()
    with (
        cluster_of_kind("kafka", tmp_path) as kafka,
        pytest.raises(errors.UnsupportedOperationError, match="omit"),
    ):
        kafka.share_group("g", ["jobs"]).schedule("jobs", b"x", id="a", every=1, skip_if_unfinished=True)
