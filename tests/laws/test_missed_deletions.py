"""A reader fails if compaction has removed an unread deletion of a row that it may have seen, and only then."""

import logging
import threading
from contextlib import ExitStack, closing
from itertools import islice

import pytest

import streamlog
from streamlog import Streams, connectors
from streamlog.client.reading import new_records
from streamlog.client.services.cluster_clients import admin_of
from streamlog.errors import (
    ConnectorError,
    OffsetOutOfRangeError,
    StreamProcessingError,
    TopologyChangedError,
)
from streamlog.testing import MovingClock
from tests.connectors.http_server import serving
from tests.laws.cells import cells
from tests.support.open_transactions import OtherTransaction
from tests.support.sharing import open_guest
from tests.support.waiting import until


class Users:
    """A table whose rows are all in one of its partitions, and whose tombstones no reader can hold."""

    def __init__(self, **options):
        self.clock = MovingClock()
        self.options = {"sync": "off", "log_cleaner_backoff_ms": "1000d", **options}
        self.open("data")
        self.table.alter_config(delete_retention_ms="1d", cleanup_policy="compact,delete")

    def open(self, path):
        self.cluster = streamlog.open(path, runtime=self.clock.runtime(), **self.options)
        self.table = self.declare(self.cluster)

    def declare(self, cluster):
        return cluster.declare_topic("users", key=str, value="json", table=True, partitions=2)

    def write(self, keys, version=1):
        for key in keys:
            self.table.write({"id": key, "n": version}, key=key, partition=1)

    def delete(self, key):
        """Write a tombstone, and another record, because the newest batch is not compacted."""
        self.table.write(None, key=key, partition=1)
        self.write("z")

    def expire(self):
        self.cluster.clean()
        self.clock.advance("25h")
        self.cluster.clean()

    def cursor(self):
        return self.table.read(last=0, follow=True).cursor


@pytest.fixture
def open_users(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as resources:

        def opened(**options):
            users = Users(**options)
            resources.callback(lambda: users.cluster.close())
            return users

        yield opened


@pytest.fixture
def users(open_users):
    return open_users()


def keys(records):
    return "".join(record.key for record in records)


def lost():
    return pytest.raises(OffsetOutOfRangeError, match="removed a deletion")


# -- the cleaner's record ------------------------------------------------------------------------------------


@cells(later={"committed": True, "aborted": False}, is_held={"cleaned": False, "held": True})
def test_tombstone_counts_only_if_it_is_the_last_record_of_its_key(users, later, is_held):
    users.write("a")
    if is_held:
        users.cluster.consumer_group("stopped", [users.table]).run(bool, stop_at_end=True)
    cursor = users.cursor()
    users.delete("a")
    users.cluster.clean()
    if not is_held:
        users.table.alter_config(min_compaction_lag_ms="30d")  # no pass reaches the next row
    with OtherTransaction(users.cluster) as other:
        other.send(users.table, {"id": "a", "n": 2}, "a", partition=1)
        other.end(commits=later)
    users.expire()
    assert None not in [record.value for record in users.table.read()]
    if later:
        assert keys(users.table.read(after=cursor)) == "za"
    else:
        with lost():
            users.table.read(after=cursor)


def test_replaced_rows_stop_no_cursor(users):
    users.write("ab")
    users.delete("b")
    cursor = users.cursor()
    for version in 2, 3:
        users.write("a", version)
    users.write("c")
    users.expire()
    assert keys(users.table.read(after=cursor)) == "ac"


def restart(users):
    users.cluster.close()
    users.open("data")


def restore(users):
    users.cluster.backup("copy")
    users.cluster.close()
    users.open("copy")


def vacuum(users):
    users.cluster.close()
    streamlog.vacuum("data")
    users.open("data")


def failover(users):
    users.cluster.brokers[users.table[1].leader].stop()


def new_replica(users):
    broker = users.cluster.add_broker()
    users.cluster.reassign(users.table, {1: [broker.id]})
    until(lambda: list(users.table[1].replicas) == [broker.id] == [users.table[1].leader])


@cells(event={event.__name__: event for event in (restart, restore, vacuum, failover, new_replica)})
def test_record_of_removals_survives(open_users, event):
    users = open_users(brokers=3, default_replication_factor=3)
    users.write("ab")
    behind = users.cursor()
    users.delete("a")
    current = users.cursor()
    users.write("cd")
    users.expire()
    event(users)
    with lost():
        users.table.read(after=behind)
    assert keys(users.table.read(after=current)) == "cd"


def test_follower_that_was_down_learns_of_the_removal(open_users):
    users = open_users(brokers=3, default_replication_factor=3)
    users.write("ab")
    cursor = users.cursor()
    follower = users.cluster.brokers[users.table[1].replicas[1]]
    follower.stop()
    users.delete("a")
    users.expire()
    follower.start()
    users.cluster.reassign(users.table, {1: [follower.id]})
    until(lambda: users.table[1].leader == follower.id)
    with lost():
        users.table.read(after=cursor)


# -- feeds ---------------------------------------------------------------------------------------------------


@cells(options={"guest": None, "read_only": {"mode": "r"}}, follow={"once": False, "follow": True})
def test_other_processes_see_the_removal(open_users, options, follow):
    users = open_users(shared=True)
    users.write("ab")
    cursor = users.cursor()
    users.write("a", 2)
    with open_guest("data") if options is None else streamlog.open("data", **options) as reader:
        records = users.declare(reader).read(after=cursor, follow=follow)
        users.delete("a")
        users.expire()
        with lost():
            next(records)
        with lost():
            users.declare(reader).read(after=cursor, follow=follow)


@cells(
    start={"all": {}, "last": {"last": 9}, "since": {"since": "30d"}},
    begins={"after_the_row_is_removed": 0, "after_the_tombstone_is_removed": 1},
)
def test_first_load_that_cannot_have_seen_the_row_resumes(users, start, begins):
    users.write("abc")
    users.delete("b")
    users.expire() if begins else users.cluster.clean()
    options, loaded = start, ""
    for _ in range(3):
        with closing(users.table.read(follow=True, **options)) as feed:
            loaded += next(feed).key
            options = {"after": feed.cursor}
        users.expire()
    assert loaded == "acz"


def test_first_load_that_has_seen_the_row_fails(users):
    users.write("abc")
    users.delete("c")
    users.expire()
    users.delete("a")
    with closing(users.table.read(follow=True)) as feed:
        assert next(feed).key == "a"
    users.expire()
    with lost():
        users.table.read(after=feed.cursor)


def test_feed_that_has_read_nothing_resumes(users):
    users.write("ab")
    unused = users.table.read(follow=True)
    users.delete("b")
    users.expire()
    assert keys(users.table.read(after=unused.cursor)) == "az" == keys(unused.poll())


@cells(start={"all": {}, "last": {"last": 0}, "key": {"key": "a"}})
def test_open_feed_whose_consumer_has_missed_the_deletion_fails(users, start, monkeypatch):
    may_poll, poll = threading.Event(), new_records._Reader._poll
    monkeypatch.setattr(new_records._Reader, "_poll", lambda *arguments: may_poll.wait() and poll(*arguments))
    users.write("a")
    feed = users.table.read(follow=True, **start)
    try:
        feed.poll()
        users.delete("a")
        users.expire()
    finally:
        may_poll.set()
    until(lambda: feed._feed._subscription.reader.ends[1] == 3)
    with lost():
        feed.poll()


def test_open_feed_gets_a_deletion_that_its_consumer_has_fetched(users):
    users.write("a")
    with closing(users.table.read(follow=True)) as feed:
        next(feed)
        users.delete("a")
        until(lambda: feed._feed._subscription.reader.ends[1] == 3)
        users.expire()
        assert [record.value for record in islice(feed, 1)] == [None]


# -- applications and sinks ----------------------------------------------------------------------------------


class StoppedError(Exception):
    pass


class Copy:
    """A reader of the table, whose run can stop before a key."""

    error = ConnectorError

    def __init__(self, users, resources):
        self.users, self.resources, self.stop_key = users, resources, None

    def check(self, key):
        if key and key == self.stop_key:
            raise StoppedError

    def run_until(self, key):
        self.stop_key = key
        with pytest.raises((StreamProcessingError, ConnectorError), match="StoppedError"):
            self.run()
        self.stop_key = None

    def run(self, **options):
        with connectors.Worker(self.users.cluster) as worker:
            worker.sink(
                "copy",
                self.target(**options),
                [self.users.table],
                transform=lambda record: self.check(record.key.decode()) or record,
                max_poll_records=1,
            )
            worker.run(stop_at_end=True)


class Database(Copy):
    def __init__(self, *arguments):
        pytest.importorskip("sqlalchemy")
        super().__init__(*arguments)

    def target(self, **options):
        return connectors.sql("sqlite:///copy.db", **options)

    def execute(self, statement):
        from tests.connectors.databases.helpers import run

        return run("sqlite:///copy.db", statement)

    def start_over(self):
        self.execute("DROP TABLE users")


class Search(Copy):
    def __init__(self, *arguments):
        pytest.importorskip("urllib3")
        super().__init__(*arguments)
        self.url = self.resources.enter_context(
            serving(lambda _: (200, {}, b'{"errors":false,"items":[]}'))
        ).url

    def target(self, **options):
        return connectors.search(f"{self.url}/users", **options)

    def start_over(self):
        self.users.cluster.consumer_group("connect-copy", ["users"]).reset_offsets("earliest")


class Application(Copy):
    error = TopologyChangedError

    def app(self):
        app = Streams(self.users.cluster, "copy", commit_records=1)
        table = app.table(self.users.table)
        table.to("copies")
        table.to_stream().peek(lambda row: self.check(row and row["id"]))
        return app

    def run(self):
        self.app().run(stop_at_end=True)

    def start_over(self):
        self.app().accept("users")
        self.app().reset()


COPIES = {"database": Database, "search": Search, "application": Application}


@pytest.fixture
def resources():
    with ExitStack() as stack:
        logger = logging.getLogger("streamlog.connectors")  # it logs each error that a worker raises
        stack.callback(logger.setLevel, logger.level)
        logger.setLevel(logging.CRITICAL)
        yield stack


@cells(kind=COPIES, event={"trimmed": bool, "moved": new_replica})
def test_copy_of_a_trimmed_table_stops(users, resources, warned, kind, event):
    copy = kind(users, resources)
    users.write("xab")
    copy.run()
    users.table[1].delete_records(1)
    users.delete("a")
    users.expire()
    event(users)
    for _ in range(2):
        with pytest.raises(copy.error, match="compaction"):
            copy.run()
    copy.start_over()
    copy.run()
    assert all("deleted" in message for message in warned.take())  # the first record is not copied again


@cells(kind=COPIES)
def test_copy_of_a_trimmed_table_continues_after_replaced_rows(users, resources, kind):
    copy = kind(users, resources)
    users.write("xab")
    users.delete("b")
    copy.run()
    users.table[1].delete_records(1)
    users.write("aac", 2)
    users.expire()
    copy.run()


@cells(kind=COPIES)
def test_copy_that_began_after_the_removal_resumes_its_first_load(users, resources, kind):
    users.write("xabc")
    users.delete("c")
    users.expire()
    copy = kind(users, resources)
    copy.run_until("b")
    assert 0 < users.cluster.consumer_group(*users.cluster.groups).offsets()["users", 1] < 4
    users.table[1].delete_records(1)
    users.expire()
    copy.run()


def second_connector(users, copy):
    others = users.cluster.declare_topic("others", key=str, value="json", table=True, partitions=2)
    others.write({"id": "q", "n": 1}, key="q")
    with connectors.Worker(users.cluster) as worker:
        worker.sink("second", copy.target(table="users"), [others])
        worker.run(stop_at_end=True)


@pytest.mark.parametrize("table", ["shared", "identified_by_fields", "without_records"])
def test_database_sink_stops_whatever_identifies_its_rows(users, resources, table):
    copy = Database(users, resources)
    options = {"key": "id"} if table == "identified_by_fields" else {}
    users.write("a")
    copy.run(**options)
    if table == "shared":
        second_connector(users, copy)
    users.delete("a")
    if table == "without_records":
        users.table.write(None, key="z", partition=1)
        admin_of(users.cluster).compact("users")
        users.clock.advance("25h")
        admin_of(users.cluster).compact("users")
    users.expire()
    with pytest.raises(ConnectorError, match=r"Drop (the )?table.*append=True"):
        copy.run(**options)


def test_database_sink_continues_if_it_has_no_deleted_row(users, resources):
    copy = Database(users, resources)
    users.write("a")
    copy.run()
    users.write("b")
    users.delete("b")
    users.expire()
    copy.run()
    assert copy.execute("SELECT id FROM users ORDER BY id") == [("a",), ("z",)]


@cells(kind={"database": Database, "search": Search})
def test_sink_keeps_its_rows_with_append(users, resources, kind):
    copy = kind(users, resources)
    users.write("a")
    copy.run()
    users.delete("a")
    users.expire()
    copy.run(append=True)
    copy.run()


def test_mirrored_application_is_still_refused(users, resources):
    users.table.alter_config(cleanup_policy="compact")
    copy = Application(users, resources)
    users.write("ab")
    copy.run()
    users.delete("a")
    users.expire()
    source = resources.enter_context(users.cluster)
    users.cluster = streamlog.open("target", runtime=users.clock.runtime(), **users.options)
    streamlog.mirror(source, users.cluster)
    users.table = users.declare(users.cluster)
    with pytest.raises(TopologyChangedError, match="compaction"):
        copy.run()
