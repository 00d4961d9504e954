"""A record that fails either stops the application with its offset, or is skipped and dead-lettered."""

import msgspec
import pytest

import streamlog
from streamlog import Streams, col, max_, reduce, sum_, tumbling
from streamlog.errors import StreamProcessingError
from streamlog.testing import TopologyDriver


class Click(msgspec.Struct):
    page: str
    ms: int


GOOD = [(b'{"page":"/","ms":%d}' % ms, "ann") for ms in (1, 2, 3)]
OF_ANOTHER_TYPE = b'{"page":"/","ms":"x"}', "ann"
HALVES = [
    (b'{"page":"/","ms":1},{"page":"/"', "ann"),
    (b'"ms":2}', "ann"),
]  # joined by a comma, these would be valid JSON


def slower(one, other):
    if other["ms"] == "x":
        raise ValueError("no time")
    return other if other["ms"] > one["ms"] else one


def run(build, records, read=("out",), **options):
    """Process the records in one batch and return the contents of the topics in `read`."""
    with streamlog.open(":memory:") as cluster:
        app = Streams(cluster, "app", **options)
        build(app)
        with TopologyDriver(app) as driver:
            for time, (value, key) in enumerate(records):
                driver.send("clicks", value, key=key, timestamp=time, run=False)
            driver.run()
            return [driver.records(topic) for topic in read]


def values(records):
    return [msgspec.json.decode(record.value) for record in records]


def typed(app):
    app.stream("clicks", value=Click).map(col.ms).to("out")


def divided(app):
    app.stream("clicks", value="json").map(lambda click: 6 / click["ms"]).to("out")


def grouped(aggregate):
    return lambda app: (
        app.stream("clicks", value="json").group_by(col.page).aggregate("s", aggregate).to("out")
    )


def in_batches(app):
    app.stream("clicks", value="json").batches(lambda batch: [6 / ms for ms in batch["ms"]]).to("out")


PROGRAMS = {
    "a type": (typed, [1, 2, 3], r"stream\('clicks'"),
    "a function": (divided, [6, 3, 2], "map"),
    "a sum": (grouped(sum_(col.ms)), [6], "group_by"),
    "a comparison": (grouped(max_(col.ms)), [3], "aggregate"),
    "a function of two": (grouped(reduce(slower)), [{"page": "/", "ms": 3}], "aggregate"),
    "a batch": (in_batches, [6, 3, 2], "batches"),
}


@pytest.mark.parametrize(("build", "right", "step"), PROGRAMS.values(), ids=PROGRAMS)
def test_failed_record_is_named_or_skipped(build, right, step):
    records = [GOOD[0], GOOD[1], OF_ANOTHER_TYPE, GOOD[2]]
    with pytest.raises(StreamProcessingError, match=f"record 2 of clicks-0 failed in {step}") as caught:
        run(build, records)
    assert (caught.value.topic, caught.value.partition, caught.value.offset) == ("clicks", 0, 2)
    [out] = run(build, records, on_error="skip")
    assert values(out)[-len(right) :] == right


@pytest.mark.parametrize("format", [Click, "json"])
def test_two_malformed_values_are_not_decoded_as_one(format):
    def build(app):
        app.stream("clicks", value=format).map(col.ms).to("out")

    offsets = []
    [out] = run(
        build, [GOOD[0], *HALVES, GOOD[2]], on_error=lambda record, error: offsets.append(record.offset)
    )
    assert values(out) == [1, 3] and offsets == [1, 2]


def test_error_on_undecoded_bytes_suggests_a_format():
    def build(app):
        app.stream("clicks").map(col.page).to("out")

    with pytest.raises(StreamProcessingError, match=r"app.stream\('clicks', value='json'\)"):
        run(build, GOOD)


def test_exception_from_on_error_stops_the_application():
    def judge(record, error):
        raise KeyError(record.value)

    with pytest.raises(KeyError, match="ms"):
        run(typed, [GOOD[0], OF_ANOTHER_TYPE], on_error=judge)


def test_dead_letters_can_be_sent_again():
    """Dead letters keep their keys, headers and timestamps, and are processed as new records when resent."""

    def run_again(format):
        app = Streams(cluster, "app", dead_letters="dead")
        app.stream("clicks", value=format).map(lambda click: click["ms"]).to("out")
        app.run(stop_at_end=True)

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("clicks", retention_ms=-1)
        with cluster.producer() as producer:
            for time, value in enumerate([b'{"ms":1}', b"ms=2", b'{"ms":3}'], 1):
                producer.send("clicks", value, key=b"ann", headers=[("trace", b"%d" % time)], timestamp=time)
        run_again("json")
        for times in (1, 2):
            letters = cluster.topic("dead")[0].read()
            assert [letter.value for letter in letters] == [b"ms=2"] * times
            about = dict(letters[-1].headers)
            assert letters[-1].key == b"ann" and about["trace"] == b"2"
            assert int(about["__connect.errors.timestamp"]) == (2 if times == 1 else letters[0].timestamp)
            assert about["__streams.errors.topic"] == b"clicks"
            earlier = [name for name in about if name.startswith("__streamlog.earlier.__streams.errors.")]
            assert len(earlier) == 10 * (times - 1)
            assert len(letters[-1].headers) == 11 + times + len(earlier)
            with cluster.producer() as producer:
                letter = letters[-1]
                producer.send(
                    "clicks", letter.value, letter.key, headers=letter.headers, timestamp=letter.timestamp
                )
            if times == 1:
                run_again("json")  # the record fails again
        run_again(streamlog.serde.Serde(lambda value: value, lambda data: {"ms": int(data[3:])}))
        assert [record.value for record in cluster.topic("out")[0].read()] == [b"1", b"3", b"2"]


def test_stopping_does_not_commit_the_offsets_of_a_failed_batch(cluster):
    """The application stops after a batch has failed and before it is retried with fewer records."""
    cluster.create_topic("clicks")
    with cluster.producer() as producer:
        producer.send_many("clicks", [(None, value) for value, _ in (*GOOD, OF_ANOTHER_TYPE)])
    app = Streams(cluster, "app", on_error="skip")

    def stopping(batch):
        app.stop()
        return [6 / ms for ms in batch["ms"]]

    app.stream("clicks", value="json").batches(stopping).to("out")
    app.run()
    assert sum(cluster.consumer_group("app", ["clicks"]).lag().values()) == 4


COUNTRIES = [(b'"Finland"', b"fi"), (b"{", b"se"), (b'"nobody"', None), (b'"Norway"', b"no")]


def with_countries(cluster, **options):
    """Join clicks with a global table that has an undecodable row and a row without a key."""
    for topic in ("clicks", "countries"):
        cluster.create_topic(topic, exist_ok=True)
    with cluster.producer() as producer:
        for value, key in COUNTRIES:
            producer.send("countries", value, key=key)
        for country in ("fi", "se", "no", ""):
            producer.send("clicks", b'"%b"' % country.encode(), key=b"k")
    app = Streams(cluster, "app", **options)
    countries = app.global_table("countries", value="json")
    app.stream("clicks", value="json").join(countries, lambda _, name: name, key=col).to("out")
    app.run(stop_at_end=True)
    return [record.value for record in cluster.topic("out")[0].read()]


def test_undecodable_global_table_row_is_named(cluster):
    with pytest.raises(StreamProcessingError, match=r"record 1 of countries-0 failed in global_table"):
        with_countries(cluster)


def test_global_table_skips_failed_rows(cluster):
    failed = []
    options = {
        "on_error": lambda record, error: failed.append((record.key, record.value)),
        "dead_letters": "bad",
    }
    assert with_countries(cluster, **options) == [b"Finland", b"Norway"]  # the empty key matches nothing
    assert failed == [(b"se", b"{"), (None, b'"nobody"')]
    assert len(cluster.topic("bad")[0].read()) == 0  # it would be written again at every start


def test_total_of_late_records_is_logged_when_the_run_ends(caplog):
    """The failing reducer makes the engine repeat batches, whose late records must count only once."""
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("clicks", partitions=2, retention_ms=-1)
        with cluster.producer() as producer:
            for partition in (0, 1):
                key = b"%d" % partition
                producer.send("clicks", b"1", key=key, partition=partition, timestamp=1_000_000)
                for number in range(20):
                    producer.send("clicks", b"1", key=key, partition=partition, timestamp=number)
                producer.send("clicks", b"0", key=key, partition=partition, timestamp=1_000_001)
        app = Streams(cluster, "app", on_error="skip", commit_records=16)
        clicks = app.stream("clicks", value="json").group_by_key().window(tumbling("1s", grace="0s"))
        clicks.reduce(lambda total, value: total / value)
        report = app.run(stop_at_end=True)
        first, total = [text for text in caplog.messages if text.endswith("[late-records]")]
    assert first.startswith("application 'app': dropped") and "40 records in total" in total
    assert report.late == 40
