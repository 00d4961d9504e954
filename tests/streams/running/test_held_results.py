"""An idle partition releases its results with `skip_idle_partitions`, and is reported without it."""

import pytest

import streamlog
from streamlog import Streams, col, session, tumbling
from streamlog.streams.running.main_loop import opened, step
from tests.streams.scenes import DAY, KEYS, MINUTE, START, latest, send, warned, written
from tests.support.sharing import open_guest
from tests.support.waiting import until

HELD = ["results-held-back"]


def finals(stream, windows=None):
    return stream.group_by_key().window(windows or tumbling("5m")).count("n").emit("final")


STEPS = {
    "windows": lambda app, stream: finals(stream),
    "sessions": lambda app, stream: finals(stream, session("5m")),
    "join": lambda app, stream: stream.left_join(app.stream("acks", key="str", value="json"), within="5m"),
}


def program(cluster, steps=STEPS["windows"], **options):
    app = Streams(cluster, "cold-chain", **options)
    steps(app, app.stream("readings", key="str", value="json")).to("out")
    return app


def quiet_keys(cluster):
    return sorted(key[0] for key, _ in written(cluster, "out") if key[0] != "a")


def go_quiet(cluster, minutes=120):
    send(cluster, "acks", [], 4)
    later = [("a", {"n": 1}, START + minute * MINUTE) for minute in range(5, minutes)]
    send(cluster, "readings", [*((key, {"n": 1}, START) for key in KEYS), *later], 4)


def run_at(engine, wall_ms):
    engine.wall_ms = lambda: wall_ms
    while step(engine, 0.0) or not engine.assignment:
        pass


@pytest.mark.parametrize("name", STEPS)
def test_option_releases_the_results_that_the_warning_reports_once(cluster, name):
    go_quiet(cluster)
    for option, expected in [
        (None, ([], HELD)),
        (False, ([], [])),
        (True, ([*"bde"], [])),
        (None, ([*"bde"], [])),
    ]:
        send(cluster, "readings", [("a", {"n": 1}, START + 120 * MINUTE)])
        program(cluster, STEPS[name], skip_idle_partitions=option).run(stop_at_end=True)
        assert (quiet_keys(cluster), list(warned())) == expected


@pytest.mark.parametrize(
    ("name", "held"), [("windows", "open window"), ("sessions", "open window"), ("join", "unmatched record")]
)
def test_notice_counts_what_is_held_back(cluster, name, held):
    go_quiet(cluster)
    program(cluster, STEPS[name]).run(stop_at_end=True)
    assert f"holds back 1 {held}." in warned()["results-held-back"]


def test_partitions_that_end_at_nearly_the_same_time_are_not_reported(cluster):
    go_quiet(cluster, minutes=7)
    program(cluster).run(stop_at_end=True)
    assert not warned()


@pytest.mark.parametrize(("option", "expected"), [(True, ([*"bde"], [])), (None, ([], HELD))])
def test_running_application_waits_for_the_idle_timeout(cluster, option, expected):
    go_quiet(cluster)
    with opened(program(cluster, skip_idle_partitions=option).program) as engine:
        now_ms = engine.wall_ms()
        for passed_ms, outcome in [(0, ([], [])), (3_000, ([], [])), (5_000, expected)]:
            run_at(engine, now_ms + passed_ms)
            assert (quiet_keys(cluster), list(warned())) == outcome


def test_partition_with_a_backlog_is_not_idle(cluster):
    send(cluster, "readings", [("a", 1, START + DAY), *(("d", 1, START + n) for n in range(40))])
    program(cluster, skip_idle_partitions=True, commit_records=3).run(stop_at_end=True)
    assert written(cluster, "out") == [(f"d@{START}", 40)]


def test_records_that_a_filter_removes_close_nothing(cluster):
    send(cluster, "readings", [("a", 1, START), ("d", 1, START), ("a", 0, START + DAY)])
    program(cluster, lambda _, stream: finals(stream.filter(col > 0)), skip_idle_partitions=True).run(True)
    assert written(cluster, "out") == []


def test_later_windows_wait_for_the_released_results(cluster):
    def steps(app, stream):
        return (
            finals(stream).to_stream().group_by(lambda _: "all").window(tumbling("5m")).count().emit("final")
        )

    go_quiet(cluster)
    with opened(program(cluster, steps, skip_idle_partitions=True).program) as engine:
        now_ms = engine.wall_ms()
        for seconds in range(0, 25, 5):
            run_at(engine, now_ms + seconds * 1000)
    assert latest(cluster, "out")[f"all@{START}"] == 4 and not warned()


@pytest.mark.parametrize(
    "query",
    [
        "TABLE out {} AS SELECT id, COUNT(*) FROM readings WINDOW TUMBLING (SIZE 5 MINUTES) GROUP BY id {} EMIT FINAL",
        "STREAM out {} AS SELECT r.id, a.n FROM readings r LEFT JOIN acks a WITHIN 5 MINUTES ON r.id = a.id {}",
    ],
)
@pytest.mark.parametrize("semantics", ["ksqldb", "standard"])
def test_query_has_the_option(cluster, query, semantics):
    go_quiet(cluster)
    cluster.sql("CREATE STREAM readings (id STRING KEY, n INT); CREATE STREAM acks (id STRING KEY, n INT)")
    options = f"WITH (skip_idle_partitions=true, semantics='{semantics}')"
    cluster.sql("CREATE " + query.format(options, "GRACE PERIOD 0 SECONDS"))
    assert sorted(row[0] for row in cluster.sql("SELECT * FROM out") if row[0] != "a") == [*"bde"]


@pytest.mark.exclusive("it opens a shared directory of its own")
def test_partitions_of_another_process_release_results(tmp_path):
    with streamlog.open(tmp_path, shared=True, sync="off") as cluster, open_guest(tmp_path) as guest:
        send(cluster, "readings", [(key, 1, START) for key in KEYS], 4)
        first, second = (
            program(each, skip_idle_partitions=True, idle_timeout="10ms") for each in (cluster, guest)
        )
        with first, second:
            group = cluster.consumer_group("cold-chain")
            until(lambda: [len(member.assignment) for member in group.members()] == [2, 2])
            send(cluster, "readings", [("a", 1, START + DAY)])
            until(lambda: quiet_keys(cluster) == [*"bde"])
