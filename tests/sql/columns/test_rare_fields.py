"""Fields that the sample misses are found, and invalid queries fail without reading the whole topic."""

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.columns import rare_fields
from streamlog.sql.columns.topic_source import TopicSource

RECORDS = 4_000
RARE = {
    1_500: b'{"host":"a","hots":1}',
    1_501: b'{"host":"a","Error":"disk"}',
    1_502: b'{"host":"a","gr\\u00f6\\u00dfe":5,"\\u0065scaped":6}',
    1_503: b'{"host":7}',
    3_500: b'{"ms":0.5}',
    RECORDS - 1: b'{"host":"a","hosts":2}',
}


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("pings")
        with cluster.producer() as producer:
            producer.send_columns("pings", [RARE.get(n, b'{"host":"a","ms":%d}' % n) for n in range(RECORDS)])
        yield cluster


@pytest.fixture
def large(monkeypatch):
    """Treat the topic as too large to search for a likely misspelling."""
    monkeypatch.setattr(rare_fields, "SEARCHED_MAX", 100)
    monkeypatch.setattr(rare_fields, "_SPOT_RECORDS", 10)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT MAX(error) FROM pings", "disk"),
        ('SELECT MAX("größe") FROM pings', 5),
        ("SELECT MAX(escaped) FROM pings", 6),
        ("SELECT MAX(hosts) FROM pings", 2),
        ('SELECT MAX("hots") FROM pings', 1),
        ('SELECT MAX(p."hots") FROM pings p', 1),
        ("SELECT MAX(error)\nFROM (SELECT * FROM pings)\nWHERE escaped IS NULL", "disk"),
        ("SELECT (SELECT MAX(error) FROM pings)", "disk"),
        ("SELECT error FROM (SELECT 'disk' AS d) JOIN pings p ON p.error = d", "disk"),
        ("SELECT host FROM pings WHERE host = 7", 7),
    ],
)
def test_rare_field_is_found(cluster, large, query, expected):
    assert list(cluster.sql(query)) == [(expected,)]


def test_small_topic_is_searched_for_a_likely_misspelling(cluster):
    assert cluster.sql("SELECT MAX(hots) FROM pings")[0] == (1,)
    with pytest.raises(SqlError, match="did you mean host") as raised:
        cluster.sql("SELECT hsot FROM pings")
    assert "sample" not in str(raised.value)


def test_misspelling_in_large_topic_is_reported_after_spot_checks(cluster, large, monkeypatch):
    monkeypatch.setattr(rare_fields, "find_field", None)
    with pytest.raises(SqlError, match=r'did you mean host.*Only a sample of pings.*"hots" in quotes'):
        cluster.sql("SELECT hots FROM pings")


@pytest.mark.parametrize(
    "query", ["SELECT nothing FROM pings", "SELECT NO_SUCH(ms) FROM pings", "SELECT ms, COUNT(*) FROM pings"]
)
def test_invalid_query_does_not_decode_the_topic(cluster, monkeypatch, query):
    monkeypatch.setattr(TopicSource, "look_at_all", None)
    with pytest.raises(SqlError):
        cluster.sql(query)


def test_star_includes_the_fields_of_all_records_that_are_read(cluster):
    assert cluster.sql("SELECT * FROM pings WHERE rowoffset = 1501")[0]._asdict() == {
        "host": "a",
        "ms": None,
        "Error": "disk",
    }
    rows = cluster.sql("SELECT * FROM pings")
    assert rows.columns == ("host", "ms", "hots", "Error", "größe", "escaped", "hosts")
    assert (len(rows), rows[-1].hosts) == (RECORDS, 2)


def test_late_fraction_makes_division_exact_in_all_rows(cluster):
    assert list(cluster.sql("SELECT ms / 2 FROM pings WHERE ms IN (5, 3999.5)")) == [(2.5,)]
    assert list(cluster.sql("SELECT host FROM pings WHERE ms / 2 = 2")) == [("a",)]


def test_star_fails_if_it_would_gain_too_many_columns(cluster, monkeypatch):
    monkeypatch.setattr(rare_fields, "NEW_FIELDS_MAX", 2)
    with pytest.raises(SqlError, match=r"\* cannot select all fields of pings: more than 2"):
        cluster.sql("SELECT * FROM pings")
    assert len(cluster.sql("SELECT rowvalue FROM pings")) == RECORDS
    assert list(cluster.sql("SELECT COUNT(*) FROM pings")) == [(RECORDS,)]
    assert len(cluster.sql("SELECT host FROM (SELECT * FROM pings)")) == RECORDS
    assert len(cluster.sql("WITH p AS (SELECT * FROM pings) SELECT host FROM p")) == RECORDS


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("hots", True),
        ("hst", True),
        ("hoste", True),
        ("HOSR", True),
        ("host2", False),
        ("port", False),
        ("m", False),
    ],
)
def test_is_misspelling(name, expected):
    assert rare_fields.is_misspelling(name, ["host", "ms"]) is expected
