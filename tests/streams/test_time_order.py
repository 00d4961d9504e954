"""Event times that decide the order of inputs and outputs, and those that come from a wrong clock."""

import pytest

from streamlog import Streams, col, tumbling
from streamlog.errors import ConfigError
from streamlog.testing import read_records
from tests.streams.scenes import DAY, HOUR, KEYS, MINUTE, START, latest, send, warned, written


@pytest.mark.parametrize(
    ("keys", "partitions"), [(KEYS, 1), (KEYS, 2), (KEYS, 3), ([None] * 4, 4), ([None] * 4, 2)]
)
def test_each_output_partition_is_in_time_order(cluster, keys, partitions):
    cluster.create_topic("in", partitions=4), cluster.create_topic("out", partitions=partitions)
    with cluster.producer(key_serializer="str") as producer:
        for minute in range(30):
            for number, key in enumerate(keys):
                place = None if key else number
                producer.send("in", b"1", key=key, partition=place, timestamp=START + minute * MINUTE)
    app = Streams(cluster, "copy", commit_records=25)
    app.stream("in").to("out")
    app.run(stop_at_end=True)
    times = [[record.timestamp for record in partition.read(0, 1000)] for partition in cluster.topic("out")]
    assert sum(map(len, times)) == 120 and all(own == sorted(own) for own in times)


def test_two_event_times_of_one_topic_cannot_be_merged(cluster):
    def merging(other):
        app = Streams(cluster, "both")
        app.stream("in", value="json").merge(other(app)).to("out")
        return app

    send(cluster, "in", [(key, {"at": START}, START + HOUR) for key in KEYS])
    with pytest.raises(ConfigError, match="Write one of the streams to a topic of its own"):
        merging(lambda app: app.stream("in", value="json", timestamp=col.at)).run(stop_at_end=True)
    copier = Streams(cluster, "copier")
    copier.stream("in", value="json", timestamp=col.at).to("copy")
    copier.run(stop_at_end=True)
    merging(lambda app: app.stream("copy", value="json")).run(stop_at_end=True)
    assert (
        sorted(record.timestamp for record in read_records(cluster, "out"))
        == [START] * 4 + [START + HOUR] * 4
    )


def test_topic_is_ordered_by_the_event_time_that_reaches_the_join(cluster):
    hours = [(key, hour) for hour in range(9) for key in KEYS]
    send(
        cluster, "in", [(key, {"due": START + DAY, "at": START + n * HOUR}, START + DAY) for key, n in hours]
    )
    send(cluster, "acks", [(key, 1, START + hour * HOUR) for key, hour in hours])
    app = Streams(cluster, "pairs", commit_records=4)
    app.stream("in", value="json", timestamp=col.due).to("due")
    app.stream("in", value="json", timestamp=col.at).join(app.stream("acks", value="json"), within="1s").to(
        "out"
    )
    app.run(stop_at_end=True)
    assert len(written(cluster, "out")) == len(hours) and not warned()


@pytest.mark.parametrize("max_ahead", [None, "5m"])
def test_time_that_was_in_the_future_when_it_was_written_closes_nothing(cluster, max_ahead):
    sales = [(key, {"at": START + n}, START + n) for n in range(3) for key in KEYS]
    send(cluster, "in", [*sales[:4], ("a", {"at": START + 3 * DAY}, START), *sales[4:]])
    app = Streams(cluster, "totals", on_error="skip", commit_records=2)
    stream = app.stream("in", value="json", timestamp=col.at, max_ahead=max_ahead)
    stream.group_by_key().window(tumbling("1h", grace="0s")).count("n").to("out")
    app.run(stop_at_end=True)
    expected = {f"{key}@{START}": 3 for key in KEYS} | ({} if max_ahead else {f"a@{START + 3 * DAY}": 1})
    assert latest(cluster, "out") == expected
    app.reset("n", publish=True)
    assert latest(cluster, "out") == expected and not warned()


def test_times_that_are_all_ahead_of_their_timestamps_close_windows(cluster):
    send(
        cluster,
        "in",
        [(key, {"due": START + day * DAY + 10_000}, START - 9 * DAY) for day in range(3) for key in KEYS],
    )
    app = Streams(cluster, "deliveries")
    app.stream("in", value="json", timestamp=col.due).group_by_key().window(tumbling("1d")).count().emit(
        "final"
    ).to("out")
    app.run(stop_at_end=True)
    assert len(written(cluster, "out")) == 2 * len(KEYS)


@pytest.mark.parametrize("is_moved", [False, True])
def test_partition_that_was_idle_updates_its_windows_or_sets_records_aside(cluster, is_moved):
    def run():
        app = Streams(cluster, "fleet")
        stream = app.stream("in", key="str", value="json")
        by_hour = (stream.repartition(3) if is_moved else stream).group_by(lambda _: "all")
        by_hour.window(tumbling("1h")).count("open").to("updates")
        by_hour.window(tumbling("1h")).count("closed").emit("final").to("finals")
        app.run(stop_at_end=True)

    send(cluster, "in", [("a", 1, START), ("d", 2, START), ("a", 3, START + 3 * DAY)]), run()
    send(cluster, "in", [("d", 4, START + 1)]), run()
    assert latest(cluster, "updates")[f"all@{START}"] == 3 and latest(cluster, "finals") == {
        f"all@{START}": 2
    }
    assert written(cluster, "fleet-late") == [("d", 4)] and list(warned()) == ["late-records"]


@pytest.mark.parametrize(
    ("options", "is_emitted"), [("", False), ("WITH (kafka_topic='scans', value_format='JSON')", True)]
)
def test_final_result_waits_a_day_only_outside_the_ksqldb_dialect(cluster, options, is_emitted):
    send(cluster, "scans", [(key, {"n": 1}, START + hour * HOUR) for hour in (0, 1) for key in KEYS])
    cluster.sql(f"CREATE STREAM scans (id STRING KEY, n INT) {options}")
    select = "SELECT id, COUNT(*) AS n FROM scans WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY id EMIT FINAL"
    reply = cluster.sql(f"CREATE TABLE hours AS {select}").message
    assert len(list(cluster.sql("SELECT * FROM hours"))) == len(KEYS) * is_emitted
    assert ("one day" in reply) != is_emitted
    assert ("8 open windows" in warned().get("results-held-back", "")) != is_emitted
