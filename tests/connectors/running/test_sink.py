"""Users' functions and objects as sinks, without a base class."""

import pytest

from streamlog import connectors
from streamlog.connectors.running import sink_connector


@pytest.fixture
def copy(cluster):
    """Return a function that copies 20 records of each of two partitions into a sink."""
    cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        for number in range(40):
            producer.send("t", b"%d" % number, partition=number % 2)

    def run(sink) -> None:
        with connectors.Worker(cluster) as worker:
            worker.sink("s", sink, "t")
            worker.run(stop_at_end=True)

    return run


def test_function_starts_with_a_small_batch(copy) -> None:
    sizes = []
    copy(lambda records: sizes.append(len(records)))
    assert (sizes[0], sum(sizes)) == (8, 40)


def test_callable_object_sets_its_batch_size_and_is_closed(copy) -> None:
    calls = []

    class Batches:
        records_max = 10

        def __call__(self, records) -> None:
            calls.append(len(records))

        def close(self) -> None:
            calls.append("closed")

    copy(Batches())
    assert (calls[0], sum(calls[:-1]), calls[-1]) == (10, 40, "closed")


def test_object_with_write_from_receives_the_origin_of_each_record(copy, cluster) -> None:
    origins = set()

    class Origins:
        def __call__(self, records) -> None:
            raise AssertionError

        def write_from(self, records, places) -> None:
            origins.update(zip((record.partition for record in records), places, strict=True))

    copy(Origins())
    topic_id = cluster.topic("t").topic_id[:12]
    assert origins == {(0, f"t-0-{topic_id}"), (1, f"t-1-{topic_id}")}


def test_wrapper_of_a_built_in_sink_keeps_its_positions(copy, cluster, tmp_path) -> None:
    class Wrapper:
        def __getattr__(self, name):
            return getattr(sink, name)

    sink = connectors.file(tmp_path / "t.txt")
    copy(Wrapper())
    assert sorted(map(int, (tmp_path / "t.txt").read_text().split())) == list(range(40))
    assert list(sink.positions().values()) == [20, 20]


def test_finite_sink_does_not_wait_at_the_end_of_its_input(copy, monkeypatch) -> None:
    monkeypatch.setattr(sink_connector, "POLL_SECONDS", 3_600)
    records = []
    for _ in range(2):  # the second run finds nothing new
        copy(records.extend)
    assert len(records) == 40
