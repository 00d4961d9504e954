"""Each output record has the headers of the input record that it came from."""

import pytest

from streamlog import Streams, col


def merge(app, numbers):
    numbers.filter(col < 3).merge(numbers.filter(col >= 3)).to("out")


def global_join(app, numbers):
    names = app.global_table("names", value="str")
    numbers.join(names, lambda number, name: number, key=lambda number: str(number % 2)).to("out")


PROGRAMS = {
    "copy": lambda app, numbers: numbers.to("out"),
    "conversion": lambda app, numbers: numbers.to("out", value="json"),
    "map and peek": lambda app, numbers: numbers.map(abs).peek(abs).to("out"),
    "skipped record": lambda app, numbers: numbers.map(lambda n: n // bool(n - 2)).to("out"),
    "concurrency": lambda app, numbers: numbers.map(lambda n: n // bool(n - 2), concurrency=4).to("out"),
    "filter": lambda app, numbers: numbers.filter(col % 2).to("out"),
    "flat_map": lambda app, numbers: numbers.flat_map(lambda n: [n] * (n % 3)).to("out"),
    "split": lambda app, numbers: numbers.split({"even": col % 2 == 0}, otherwise="out"),
    "merge": merge,
    "global join": global_join,
    "dynamic topic": lambda app, numbers: numbers.to(lambda n: "out" if n % 2 else "even"),
    "repartition": lambda app, numbers: numbers.rekey(str).repartition(2).to("out"),
}


def headers_of(number):
    return () if number % 4 == 3 else (("trace", b"%d" % number), ("empty", None))


@pytest.mark.parametrize("build", PROGRAMS.values(), ids=PROGRAMS)
def test_headers_reach_the_sink(cluster, build):
    for topic in ("in", "names", "even", "out"):
        cluster.create_topic(topic, exist_ok=True)
    with cluster.producer() as producer:
        producer.send("names", b"odd", key=b"1")
        for number in range(8):
            producer.send("in", b"%d" % number, key=b"k", headers=headers_of(number))
    app = Streams(cluster, "app", on_error="skip")
    build(app, app.stream("in", value="json"))
    app.run(stop_at_end=True)
    records = cluster.topic("out")[0].read()
    assert len(records) >= 4
    assert [tuple(record.headers) for record in records] == [
        headers_of(int(record.value)) for record in records
    ]
