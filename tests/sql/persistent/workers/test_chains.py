"""Watermarks pass through the topics between persistent queries."""

from contextlib import ExitStack

import pytest

import streamlog
from streamlog.errors import GroupAuthorizationError, StreamProcessingError
from streamlog.sql.functions.registry import FUNCTIONS
from streamlog.streams.running import writers
from streamlog.streams.running.main_loop import release_results
from tests.sql.persistent.workers import chained_queries
from tests.sql.persistent.workers.chained_queries import (
    FINAL,
    MERGE,
    MINUTES,
    MOBILE,
    START_MS,
    STREAMS,
    WEB,
    counting,
    declare,
    rows,
    send,
    total,
    written,
)
from tests.support.sharing import open_guest

driven, stopped = chained_queries.driven, chained_queries.stopped  # fixtures

CHAINS = {
    "two writers": MERGE,
    "partition by": """
        CREATE STREAM by_page AS SELECT * FROM web PARTITION BY page;
        INSERT INTO clicks SELECT id, page, ts FROM by_page; INSERT INTO clicks SELECT * FROM mobile;""",
    "three queries": declare("both")
    + """INSERT INTO both SELECT * FROM web; INSERT INTO both SELECT * FROM mobile;
        CREATE STREAM valid AS SELECT * FROM both WHERE id >= 0; INSERT INTO clicks SELECT * FROM valid;""",
    "union": "INSERT INTO clicks SELECT * FROM (SELECT * FROM web UNION ALL SELECT * FROM mobile);",
    "join": """INSERT INTO clicks SELECT * FROM web;
        INSERT INTO clicks SELECT m.id, m.page, m.ts FROM mobile m JOIN web w WITHIN 1 SECOND ON m.id = w.id;""",
}


@pytest.mark.parametrize("chain", CHAINS)
@pytest.mark.parametrize(("emit", "counted"), [("", (1200, 2400)), ("EMIT FINAL", (1080, 2280))])
def test_windows_count_a_backlog_across_restarts(stopped, chain, emit, counted):
    cluster = stopped(STREAMS + CHAINS[chain] + counting(emit=emit))
    for start, expected in zip((0, 600), counted, strict=True):
        for topic in ("web", "mobile"):
            send(cluster, topic, start, start + 600)
        assert total(cluster) == expected


READERS = {
    "hopping": "SELECT page, COUNT(*) AS n FROM {0} WINDOW HOPPING (SIZE 1 MINUTE, ADVANCE BY 20 SECONDS, "
    "GRACE PERIOD 0 SECONDS) GROUP BY page EMIT FINAL",
    "session": "SELECT id / 30 AS part, COUNT(*) AS n FROM {0} WINDOW SESSION (2 SECONDS, GRACE PERIOD 0 SECONDS) "
    "GROUP BY id / 30 EMIT FINAL",
    "table function": "SELECT window_start, COUNT(*) AS n FROM TABLE(TUMBLE(TABLE {0}, DESCRIPTOR(ts), "
    "INTERVAL '1' MINUTE)) GROUP BY window_start, window_end EMIT FINAL",
    "over": "SELECT id, COUNT(*) OVER (PARTITION BY page ORDER BY ts RANGE INTERVAL '20' SECOND PRECEDING) AS n "
    "FROM {0} c",
    "join": "SELECT v.id, c.page FROM views v LEFT JOIN {0} c WITHIN 1 SECOND ON v.id = c.id",
}


@pytest.mark.parametrize("reader", READERS)
def test_result_equals_that_of_one_query(stopped, reader):
    streams = declare("web", "mobile", "clicks", "views").replace(
        "BIGINT", "BIGINT, WATERMARK FOR ts AS ts - 1000"
    )
    union = (
        "WITH u AS (SELECT id, page, ts, rowtime FROM web UNION ALL SELECT id, page, ts, rowtime FROM mobile)"
    )
    kind = "STREAM" if reader in ("over", "join") else "TABLE"
    cluster = stopped(
        f"""{streams} {MERGE}
        CREATE {kind} chained AS {READERS[reader].format("clicks")};
        CREATE {kind} single AS {union} {READERS[reader].format("u")}"""
    )
    for topic in ("web", "mobile", "views"):
        send(cluster, topic, 0, 300)
    columns = "id, page" if reader == "join" else "n"
    expected = rows(cluster, f"SELECT {columns} FROM single")
    assert expected
    assert rows(cluster, f"SELECT {columns} FROM chained") == expected


@pytest.mark.parametrize(
    "chain",
    [
        declare("clicks", options="partitions=2, timestamp='ts'") + MERGE,
        declare("raw")
        + MERGE.replace("clicks", "raw")
        + declare("clicks", options="kafka_topic='raw', timestamp='ts'"),
    ],
    ids=["target", "second declaration"],
)
def test_writers_measure_the_time_that_the_reader_uses(driven, chain):
    cluster, queries = driven(declare("web", "mobile") + chain + counting(emit="EMIT FINAL"))
    web, mobile = (row.name for row in cluster.sql("SHOW QUERIES") if row.name != "counts")
    for start, expected in ((0, 1080), (600, 2280)):
        for topic in ("web", "mobile"):
            send(cluster, topic, start, start + 600, written_ms=START_MS + 10**9)
        queries.settle(web, "counts")
        queries.settle(web, mobile, "counts")
        assert written(cluster) == expected


def test_windows_close_as_the_slowest_writer_advances(driven):
    cluster, queries = driven(FINAL)
    send(cluster, "web", 0, 600)
    for end, expected in ((60, 0), (120, 120), (180, 240)):
        send(cluster, "mobile", end - 60, end)
        queries.run(WEB, MOBILE, "counts", after_ms=4_000)
        assert written(cluster) == expected


def test_idle_writer_delays_results_by_the_idle_timeout(driven):
    cluster, queries = driven(FINAL)
    send(cluster, "web", 0, 600)
    queries.run(WEB, "counts")
    queries.run("counts", after_ms=4_999)
    assert written(cluster) == 0
    queries.run("counts", after_ms=1)
    assert written(cluster) == 540


def test_empty_partitions_do_not_stop_a_flowing_chain(driven):
    cluster, queries = driven(
        declare("web", options="partitions=3")
        + """CREATE STREAM moved AS SELECT * FROM web PARTITION BY id * 0;
        CREATE STREAM clicks WITH (timestamp='ts') AS SELECT * FROM moved;"""
        + counting(emit="EMIT FINAL")
    )
    for start in range(0, 1800, 60):
        send(cluster, "web", start, start + 60, partition=0)
        queries.run("moved", "clicks", "counts", after_ms=2_000)
    assert written(cluster) >= 900
    assert queries.engine("counts").faults.late == 0


def test_direct_records_close_windows_while_the_writers_are_idle(stopped):
    cluster = stopped(FINAL)
    send(cluster, "web", 0, 60)
    send(cluster, "clicks", 0, 600)
    assert total(cluster) == 600


def test_join_waits_for_the_writer_of_a_single_partition(driven):
    cluster, queries = driven(
        declare("web", "views", options="partitions=1")
        + """CREATE STREAM clicks AS SELECT * FROM web;
        CREATE STREAM counts AS SELECT 1 AS n FROM views v JOIN clicks c WITHIN 1 SECOND GRACE PERIOD 1 SECOND
            ON v.id = c.id"""
    )
    for topic in ("web", "views"):
        send(cluster, topic, 0, 600)
    queries.settle("counts")
    queries.settle("clicks", "counts")
    assert written(cluster) == 600


def test_single_partition_keeps_its_own_time_until_partitions_are_added(stopped):
    cluster = stopped(
        declare("web", options="partitions=1") + "CREATE STREAM clicks AS SELECT * FROM web;" + counting()
    )
    send(cluster, "web", 0, 600)
    send(cluster, "web", 0, 1)
    found = cluster.sql("SELECT SUM(n) FROM counts")
    assert found[0][0] == 600
    assert "skipped 1 record that arrived too late" in str(found.warnings[0])
    cluster.topic("web").add_partitions(2)
    send(cluster, "web", 600, 1200)
    assert cluster.sql("SELECT SUM(n) FROM counts")[0][0] == 1200


def test_results_that_a_writer_holds_back_are_not_late(driven, caplog):
    cluster, queries = driven(
        STREAMS
        + """INSERT INTO clicks SELECT * FROM web;
        INSERT INTO clicks SELECT m.id, m.page, m.ts FROM mobile m
            LEFT JOIN web w WITHIN 2 MINUTES GRACE PERIOD 0 SECONDS ON m.id = w.id + 100000;"""
        + counting(emit="EMIT FINAL")
    )
    for start in (0, 600):
        for topic in ("web", "mobile"):
            send(cluster, topic, start, start + 600)
        queries.settle(WEB, MOBILE, "counts")
    assert written(cluster) == 2 * 1020
    assert queries.engine("counts").faults.late == 0
    send(cluster, "clicks", 1200, 1800)
    queries.run("counts", after_ms=writers.STALL_MS)
    assert f"keeps its windows open for query {MOBILE}" in caplog.text


def test_windows_over_final_windows(stopped):
    cluster = stopped(
        declare("web").replace("BIGINT", "BIGINT, WATERMARK FOR ts AS ts - 1000")
        + """CREATE STREAM clicks AS SELECT page, COUNT(*) AS k
            FROM TABLE(TUMBLE(TABLE web, DESCRIPTOR(ts), INTERVAL '10' SECOND))
            GROUP BY page, window_start, window_end EMIT FINAL;"""
        + counting(emit="EMIT FINAL").replace("COUNT(*)", "SUM(k)")
    )
    send(cluster, "web", 0, 600)
    assert total(cluster) == 540


def test_running_reader_follows_a_writer_that_is_added(driven):
    cluster, queries = driven(STREAMS + counting(emit="EMIT FINAL"))
    queries.run("counts")
    for topic in ("web", "mobile"):
        send(cluster, topic, 0, 600)
    cluster.sql(MERGE + f"PAUSE `{WEB}`; PAUSE `{MOBILE}`")
    queries.settle("counts")
    queries.settle(WEB, MOBILE, "counts")
    assert written(cluster) == 1080


def test_reader_that_is_added_follows_running_writers():
    with streamlog.open(":memory:") as cluster:
        cluster.sql(STREAMS + MERGE)
        for count, topic in enumerate(("web", "mobile"), 1):
            with cluster.producer(transactional_id="t") as producer, producer.transaction():
                producer.send(topic, b'{"page": "/"}', timestamp=START_MS)  # its marker is not a backlog
            send(cluster, topic, 0, 600)
            assert rows(cluster, "SELECT COUNT(*) FROM clicks") == [(601 * count,)]
        cluster.sql(counting(emit="EMIT FINAL"))
        assert total(cluster) == 1082


def test_records_of_a_writer_that_is_added_too_late_are_reported(stopped):
    cluster = stopped(STREAMS + "INSERT INTO clicks SELECT * FROM web;" + counting(emit="EMIT FINAL"))
    for topic in ("web", "mobile"):
        send(cluster, topic, 0, 600)
    assert total(cluster) == 540
    cluster.sql("INSERT INTO clicks SELECT * FROM mobile")
    (warning,) = cluster.sql("SELECT * FROM counts").warnings
    assert "skipped 540 records that arrived too late" in str(warning)


@pytest.mark.parametrize(("statement", "expected"), [("RESUME", 1080), ("TERMINATE", 540)])
def test_paused_writer_with_a_backlog_holds_results_back(stopped, statement, expected):
    cluster = stopped(FINAL + f"PAUSE `{MOBILE}`")
    for topic in ("web", "mobile"):
        send(cluster, topic, 0, 600)
    for _ in range(2):
        found = cluster.sql("SELECT * FROM counts")
        assert not found
        stale, held = map(str, found.warnings)
        assert f"out of date: query {MOBILE} is paused" in stale
        assert f"holds results back for query {MOBILE}, which is paused" in held
    cluster.sql(f"{statement} `{MOBILE}`")
    assert total(cluster) == expected


def test_paused_writer_without_a_backlog_is_idle(stopped):
    cluster = stopped(STREAMS + CHAINS["partition by"] + counting(emit="EMIT FINAL"))
    send(cluster, "web", 0, 60)
    assert rows(cluster, "SELECT COUNT(*) FROM clicks") == [(60,)]
    cluster.sql(f"PAUSE by_page; PAUSE `{WEB}`")
    send(cluster, "mobile", 0, 600)
    assert total(cluster) == 600


def test_stopped_writer_is_logged_once(driven, caplog):
    cluster, queries = driven(FINAL)
    for topic in ("web", "mobile"):
        send(cluster, topic, 0, 600)
    queries.run(WEB, "counts")
    for after_ms, count in ((writers.STALL_MS - 1, 0), (1, 1), (writers.STALL_MS, 1)):
        queries.run("counts", after_ms=after_ms)
        assert (
            caplog.text.count("keeps its windows open") == caplog.text.count(f"for query {MOBILE}") == count
        )
    assert written(cluster) == 0


def test_failed_writer_holds_results_back(monkeypatch):
    monkeypatch.setitem(FUNCTIONS, "CHECKED", None)  # so that it is removed afterwards
    del FUNCTIONS["CHECKED"]
    is_broken = True

    def checked(page: str) -> str:
        if is_broken:
            raise OSError("down")
        return page

    with streamlog.open(":memory:") as cluster:
        cluster.sql.function(checked)
        cluster.sql(FINAL.replace("SELECT * FROM mobile", "SELECT id, checked(page), ts FROM mobile"))
        for topic in ("mobile", "web"):
            send(cluster, topic, 0, 600)
        with pytest.raises(StreamProcessingError, match="down"):
            total(cluster)
        is_broken = False
        assert total(cluster) == 1080


def test_records_of_terminated_writers_are_counted(stopped):
    cluster = stopped(STREAMS + MERGE)
    for topic in ("web", "mobile"):
        send(cluster, topic, 0, 600)
    cluster.sql.run(stop_at_end=True)
    cluster.sql("TERMINATE ALL;" + counting(emit="EMIT FINAL"))
    assert total(cluster) == 1080
    cluster.sql("DROP TABLE counts; DROP STREAM clicks DELETE TOPIC")
    assert "status:topic:clicks" not in cluster.sql._context.catalogue.log.read().values


def test_open_windows_survive_the_termination_of_all_writers(driven):
    cluster, queries = driven(FINAL + f"PAUSE `{MOBILE}`")
    for topic in ("web", "mobile"):
        send(cluster, topic, 0, 600)
    cluster.sql("SELECT * FROM clicks")
    queries.settle("counts")
    cluster.sql(f"TERMINATE `{WEB}`; TERMINATE `{MOBILE}`")
    release_results(queries.engine("counts"))
    assert written(cluster) == 540


def test_writer_that_may_not_be_described_stops_its_reader(stopped, monkeypatch):
    def deny(group, partitions):
        raise GroupAuthorizationError("not allowed")

    monkeypatch.setattr(writers, "committed_with_metadata", deny)
    cluster = stopped(FINAL)
    send(cluster, "web", 0, 600)
    with pytest.raises(GroupAuthorizationError, match=f"must wait for query {WEB}.*Allow Describe"):
        total(cluster)


def test_queries_that_no_window_follows_have_no_links(stopped):
    cluster = stopped(STREAMS + MERGE + counting().replace(MINUTES, ""))
    assert not any(any(cluster.sql._context.chains.links(name)) for name in (WEB, MOBILE, "counts"))


@pytest.mark.exclusive("opens its own guests")
@pytest.mark.parametrize("kind", ["guests", "kafka"])
def test_queries_in_different_clients(tmp_path, kind):
    with ExitStack() as stack:
        owner = stack.enter_context(
            streamlog.open(tmp_path, sync="off", shared=kind == "guests", config={"log.retention.ms": -1})
        )
        if kind == "guests":
            first, second = (stack.enter_context(open_guest(tmp_path)) for _ in "ab")
        else:
            pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
            url = f"kafka://{stack.enter_context(owner.listen()).bootstrap_servers}"
            first, second = (stack.enter_context(streamlog.connect(url, client_id=name)) for name in "ab")
        first.sql(STREAMS + MERGE + "PAUSE ALL")
        second.sql(counting(emit="EMIT FINAL"))
        for topic in ("web", "mobile"):
            send(owner, topic, 0, 600)
        first.sql(f"RESUME `{WEB}`")
        assert not second.sql("SELECT * FROM counts")
        first.sql(f"RESUME `{MOBILE}`")
        assert total(owner) == 1080
