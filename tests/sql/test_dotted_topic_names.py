"""The last part of a dotted topic name qualifies its columns."""

import pytest

import streamlog
from streamlog.errors import SqlError


@pytest.fixture(scope="module")
def cluster():
    topics = {
        "ch.Genre": [b'{"id":1,"name":"Rock","genre":{"year":1950}}', b'{"id":2,"name":"Jazz"}'],
        "ch.Track": [b'{"id":1,"name":"Help"}'],
        "old.Track": [b'{"id":1,"name":"Rain"}'],
    }
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        with cluster.producer() as producer:
            for name, values in topics.items():
                cluster.create_topic(name)
                producer.send_many(name, [(None, value) for value in values])
        yield cluster


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT genre.name FROM ch.Genre ORDER BY Genre.id", [("Rock",), ("Jazz",)]),
        ("SELECT Track.* FROM ch.Genre JOIN ch.Track ON Genre.id = Track.id", [(1, "Help")]),
        ("SELECT ch.Track.* FROM ch.Track", [(1, "Help")]),
        ("SELECT ch.Track.name, old.Track.name FROM ch.Track JOIN old.Track USING (id)", [("Help", "Rain")]),
        ("SELECT Track.name FROM ch.Track JOIN old.Track Track USING (id)", [("Rain",)]),
        (
            "SELECT name FROM ch.Genre WHERE EXISTS (SELECT 1 FROM ch.Track WHERE Track.id = Genre.id)",
            [("Rock",)],
        ),
        ("SELECT (SELECT Track.name FROM old.Track Track) FROM ch.Track", [("Rain",)]),
        ("SELECT genre.year FROM ch.Genre WHERE Genre.id = 1", [(1950,)]),
        ("CREATE STREAM s AS SELECT Track.name FROM ch.Track; SELECT name FROM s", [("Help",)]),
    ],
)
def test_qualifier(cluster, query: str, expected: list[tuple]) -> None:
    assert list(map(tuple, cluster.sql(query))) == expected


def test_ambiguous_qualifier_is_rejected(cluster) -> None:
    with pytest.raises(SqlError, match=r"Track is ambiguous: write ch\.Track or old\.Track"):
        cluster.sql("SELECT Track.name FROM ch.Track JOIN old.Track USING (id)")
