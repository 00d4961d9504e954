"""Persistent queries in a directory that several processes share, some of which are killed or forked."""

import subprocess
import sys
from collections import Counter
from random import Random

import pytest

import streamlog
from streamlog.errors import SqlError
from tests.cli.conftest import ENVIRONMENT
from tests.support.sharing import open_guest
from tests.support.waiting import until

SCHEMA = """
CREATE STREAM IF NOT EXISTS clicks (page STRING) WITH (partitions=3);
CREATE TABLE IF NOT EXISTS per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page
"""
RUNNER = f"""
import sys, streamlog
cluster = streamlog.open(sys.argv[1], shared=True, sync="off")
cluster.sql({SCHEMA!r})
print("ready", flush=True)
cluster.sql.run()
"""
FORKING = f"""
import os, sys, streamlog
with streamlog.open(sys.argv[1], shared=True, sync="off") as cluster:
    cluster.sql({SCHEMA!r})
    cluster.sql("INSERT INTO clicks VALUES ('/')")
    print(*cluster.sql("SELECT n FROM per_page WHERE page = '/'"), flush=True)
    if not (child := os.fork()):
        cluster.sql("INSERT INTO clicks VALUES ('/')")
        print(*cluster.sql("SELECT n FROM per_page WHERE page = '/'"), flush=True)
        cluster.close()
        os._exit(0)
    os.waitpid(child, 0)
"""


def counts(cluster) -> dict[str, int]:
    rows = cluster.sql("SELECT page, n FROM per_page")
    assert not rows.warnings
    return {row.page: row.n for row in rows}


def test_create_stream_checks_a_topic_that_another_process_has_just_created(monkeypatch) -> None:
    create_topic = streamlog.Cluster.create_topic

    def lose_the_race(cluster, name, *arguments, **options):
        if name in ("clicks", "views") and name not in cluster.topics:
            create_topic(cluster, name, 3)
        return create_topic(cluster, name, *arguments, **options)

    monkeypatch.setattr(streamlog.Cluster, "create_topic", lose_the_race)
    with streamlog.open(":memory:") as cluster:
        cluster.sql(SCHEMA)
        assert counts(cluster) == {}
        with pytest.raises(SqlError, match="already exists with partitions=3"):
            cluster.sql("CREATE STREAM views (page STRING) WITH (partitions=2)")


def test_selects_in_turn_never_read_their_own_old_state(tmp_path) -> None:
    with streamlog.open(tmp_path, shared=True, sync="off") as owner:
        with open_guest(tmp_path) as creator:
            creator.sql(SCHEMA)
        with open_guest(tmp_path) as guest:
            for count, (first, second) in enumerate([(owner, guest), (guest, owner)] * 2, 1):
                second.sql("INSERT INTO clicks VALUES ('/')")
                for cluster in (first, second):
                    assert [row.n for row in cluster.sql("SELECT n FROM per_page WHERE page = '/'")] == [
                        count
                    ]


def test_push_query_takes_over_from_the_runner(tmp_path) -> None:
    with streamlog.open(tmp_path, shared=True, sync="off") as owner, open_guest(tmp_path) as runner:
        runner.sql(SCHEMA)
        runner.sql("INSERT INTO clicks VALUES ('/')")
        changes = iter(owner.sql("SELECT page, n FROM per_page EMIT CHANGES LIMIT 2"))
        assert tuple(next(changes)) == ("/", 1)
        assert len(owner.consumer_group("per_page").members()) == 1
        runner.close()
        owner.sql("INSERT INTO clicks VALUES ('/')")
        assert [tuple(row) for row in changes] == [("/", 2)]


def test_forked_child_does_not_read_the_stores_of_its_parent(tmp_path) -> None:
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, str(tmp_path)]
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=120, check=True)
    assert (done.stdout.split(), done.stderr) == (["Row(n=1)", "Row(n=2)"], "")


@pytest.mark.storm
def test_selects_are_exact_while_runners_and_owners_are_killed(tmp_path) -> None:
    random, expected, command = Random(7), Counter(), [sys.executable, "-c", RUNNER, str(tmp_path)]
    runners = [subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE) for _ in range(3)]
    try:
        assert [runner.stdout.readline() for runner in runners] == [b"ready\n"] * 3
        with streamlog.open(tmp_path, shared=True, sync="off") as cluster, cluster.producer() as producer:
            until(lambda: len(cluster.consumer_group("per_page").members()) == 3, seconds=60)
            for runner in runners:
                for is_killed in (False, True):
                    pages = [f"/{random.randrange(20)}" for _ in range(5000)]
                    expected.update(pages)
                    producer.send_many(
                        "clicks", [(None, b'{"page": "%s"}' % page.encode()) for page in pages]
                    )
                    producer.flush()
                    if is_killed:
                        runner.kill()
                    assert counts(cluster) == expected
    finally:
        for runner in runners:
            runner.kill()
            runner.communicate()
