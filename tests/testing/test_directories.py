"""The fixture `streamlog_path`, with its clock and faults."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
import streamlog.aio
from streamlog.errors import TopicAuthorizationError
from streamlog.testing import assert_records, drain, settle

pytest_plugins = ["pytester"]
OPTIONS = [{}, {"shared": True}, {"shared": "guest", "sync": "off"}, {"brokers": 3, "sync": "off"}]


def declare(cluster):
    return cluster.declare_topic("emails", value=str, partitions=2)


@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_clock_applies_to_every_opening(streamlog_path, streamlog_clock, options):
    assert not any(streamlog_path.iterdir())
    with streamlog.open(streamlog_path, **options) as cluster:
        cluster.share_group("mailers", [declare(cluster)]).schedule(declare(cluster), "a", delay="14d")
    streamlog_clock.advance("13d")
    with (
        streamlog.open(streamlog_path, **options),
        streamlog.connect(str(streamlog_path), **options) as cluster,
    ):
        jobs = cluster.share_group("mailers", [declare(cluster)])
        assert drain(jobs, bool).records == 0
        streamlog_clock.advance("1d")
        assert drain(jobs, bool).records == 1


@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_faults_precede_and_outlast_an_opening(streamlog_faults, streamlog_path, options):
    streamlog_faults.fail_next("Produce", TopicAuthorizationError, times=2)
    for _ in range(2):
        with streamlog.open(streamlog_path, **options) as cluster:
            emails = declare(cluster)
            with pytest.raises(TopicAuthorizationError):
                emails.write("rejected")
    lost = streamlog_faults.drop_next("Produce", after=True)
    with streamlog.open(streamlog_path, **options) as cluster:
        declare(cluster).write("a")
        streamlog_faults.fail_next("Fetch", TopicAuthorizationError)
        assert_records(cluster, "emails", ["a"])
        with pytest.raises(TopicAuthorizationError):
            cluster.consumer_group("audit", ["emails"]).run(bool, stop_at_end=True)
    assert lost.met == 1
    with streamlog.open(streamlog_path, mode="r") as reader:
        assert_records(reader, "emails", ["a"])


def test_running_workers_of_a_shared_directory(streamlog_path, streamlog_clock, streamlog_faults):
    with ThreadPoolExecutor() as threads, streamlog.open(streamlog_path, shared=True) as cluster:
        emails, seen = declare(cluster), []
        jobs, group = cluster.share_group("mailers", [emails]), cluster.consumer_group("audit", [emails])
        runs = [threads.submit(each.run, seen.append) for each in (jobs, group)]
        jobs.schedule(emails, "a", delay="1h")
        settle(cluster, groups=["mailers", "audit"])
        streamlog_clock.advance("1h")
        settle(cluster)
        streamlog_faults.rebalance("audit")
        settle(cluster)
        jobs.stop()
        group.stop()
        assert [run.result().records for run in runs] == [1, 1]


def test_only_paths_inside_get_the_clock(streamlog_path, streamlog_clock, monkeypatch):
    async def is_ahead(path):
        async with streamlog.aio.open(path, sync="off") as cluster:
            return (await (await declare(cluster)).write("a")).timestamp >= future_ms

    monkeypatch.chdir(streamlog_path)
    streamlog_clock.advance("1d")
    future_ms = streamlog_clock.wall_ms()
    paths = "streamlog-data", ":memory:", f"{streamlog_path}-other"
    assert [asyncio.run(is_ahead(path)) for path in paths] == [True, False, False]


def test_fixture_reports_and_closes_an_open_cluster(run):
    result = run("""
        import pytest, streamlog
        opened = []

        @pytest.fixture
        def emails(streamlog_path):
            opened.append(streamlog.open(streamlog_path, shared=True))
            return opened[0].declare_topic("emails", value=str, partitions=2)

        def test_fails(emails, streamlog_faults):
            streamlog_faults.fail_next("Produce", streamlog.errors.TopicAuthorizationError)
            emails.write("a")

        def test_is_closed():
            assert opened[0].closed
    """)
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*injected fault*", "topic emails *"])
