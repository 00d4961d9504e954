"""`reset(keep_topics=True)` leaves nothing for the next test, or warns."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from streamlog import Retry, Streams
from streamlog.errors import IllegalStateError
from streamlog.testing import assert_records, settle, wait_until
from streamlog.testing.shared_clusters import shared_cluster
from tests.support.named_warnings import warnings_as_errors


@pytest.fixture
def shared():
    with shared_cluster({}, 1) as shared:
        yield shared


@pytest.fixture
def emails(shared):
    return shared.cluster.declare_topic("emails", key=str, value=str, partitions=2)


@contextmanager
def running(service, *arguments):
    with ThreadPoolExecutor() as threads:
        run = threads.submit(service.run, *arguments)
        try:
            yield
        finally:
            wait_until(lambda: service.stop() or run.done())
        run.result()


def test_delayed_jobs_and_retries_are_removed(shared, emails):
    jobs, seen = shared.cluster.share_group("mailers", [emails]), []

    def handle(job):
        seen.append(job.value)
        if job.value == "retried":
            raise Retry(after="1h")

    with running(jobs, handle):
        with warnings_as_errors("records-missed"):
            emails.write("retried")
            jobs.schedule(emails, "old", delay="1h")
            settle(shared.cluster)
            shared.reset(keep_topics=True)
            jobs.schedule(emails, "new", delay="1h")
            shared.clock.advance("1h")
            settle(shared.cluster)
        assert seen == ["retried", "new"]
        jobs.schedule(emails, "digest", id="digest", every="1d")
        jobs.schedule(emails, "later", id="later", delay="1h")
        with pytest.raises(IllegalStateError, match="keep the periodic job 'digest'"):
            shared.reset(keep_topics=True)
        assert [job.id for job in jobs.scheduled()] == ["later", "digest"]
        shared.reset(keep_topics=True, keep_state=True)
        assert [job.id for job in jobs.scheduled()] == ["digest"]
    shared.reset(keep_topics=True)
    assert not list(jobs.scheduled())


@pytest.mark.parametrize("state", ["memory", "disk"])
def test_state_of_a_running_application_is_kept_only_on_request(shared, emails, state):
    app = Streams(shared.cluster, "totals", store=state)
    app.stream(emails).group_by_key().count("n")
    with running(app), warnings_as_errors():
        settle(shared.cluster, groups="totals")
        shared.reset(keep_topics=True)
        with shared.cluster.producer() as producer:
            producer.send_many(emails, [(str(n), "a") for n in range(3_000)])
        settle(shared.cluster)
        with pytest.raises(IllegalStateError, match=r"'totals' is still running .* keep_state=True"):
            shared.reset(keep_topics=True)
        assert len(list(emails.read())) == 3_000
        shared.reset(keep_topics=True, keep_state=True)
        assert not list(emails.read())
    with warnings_as_errors():
        shared.reset(keep_topics=True)
        emails.write("a", key="1")
        app.run(stop_at_end=True)
    assert dict(app.store("n")) == {"1": 1}


def test_state_of_a_running_query_is_deleted(shared, emails):
    emails.write("a", key="1")
    shared.cluster.sql("CREATE TABLE totals AS SELECT key, COUNT(*) AS n FROM emails GROUP BY key")
    settle(shared.cluster, groups="totals")
    assert shared.cluster.consumer_group("totals").members()
    shared.reset(keep_topics=True)
    assert "totals" not in shared.cluster.groups


def test_event_stores_and_tables_start_empty(shared):
    accounts = shared.cluster.event_store("accounts", partitions=2)
    cities = shared.cluster.declare_topic("cities", key=str, value=str, table=True, partitions=2)
    for key in "ab":
        accounts.append(b"ann", [b"opened"], expected=0)
        cities.write("Oslo", key=key)
        assert [row.key for row in shared.cluster.sql("SELECT * FROM cities")] == [key]
        shared.reset(keep_topics=True)


def test_records_that_are_still_being_copied_are_deleted():
    with shared_cluster({"brokers": 3}, 1) as shared:
        emails = shared.cluster.declare_topic("emails", value=str, partitions=2, replication_factor=3)
        shared.cluster.brokers[emails[0].replicas[1]].slow_disk(50)
        shared.cluster.producer(acks=1).send(emails, "a", partition=0).result()
        shared.reset(keep_topics=True)
        assert_records(shared.cluster, emails, [])
