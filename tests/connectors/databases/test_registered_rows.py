"""The SQL sink with registered keys and values, and with the spellings of dates."""

import math
import time
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest

from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import dead_letters, export, run, send
from tests.connectors.registered import KEY_VERSIONS, TIMESTAMP, UUID_KEY, encoded
from tests.schemas.samples import ID, field, record

ONE, TWO = (str(UUID(int=number)) for number in (1, 2))


@pytest.mark.parametrize("format", KEY_VERSIONS)
@pytest.mark.parametrize("is_created", [True, False])
def test_key_that_gains_a_field_never_replaces_another_row(cluster, url: str, format, is_created) -> None:
    old, new, default = KEY_VERSIONS[format]
    if not is_created:
        run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    send(cluster, "t", (encoded(cluster, "t-key", old, {"id": 7}), {"id": 7, "n": 1}))
    export(cluster, url, "t")
    send(cluster, "t", (encoded(cluster, "t-key", new, {"id": 7, "region": default}), {"id": 7, "n": 2}))
    export(cluster, url, "t")
    other = encoded(cluster, "t-key", new, {"id": 7, "region": "us"})
    send(cluster, "t", *[(other, {"id": 7, "n": 3})] * 60)  # enough for a bulk load
    with pytest.raises(ConnectorError, match="'region', which is not in the primary key"):
        export(cluster, url, "t")
    assert run(url, "SELECT n FROM t") == [(2,)]


@pytest.mark.parametrize("format", KEY_VERSIONS)
@pytest.mark.parametrize("key", [None, "k"])
def test_key_in_two_versions_is_one_row(cluster, url: str, format, key) -> None:
    old, new, default = KEY_VERSIONS[format]
    keys = [(old, {"id": 7}), (new, {"id": 7, "region": "us"}), (new, {"id": 7, "region": default})]
    send(cluster, "t", *[(encoded(cluster, "t-key", *key), {"n": n}) for n, key in enumerate(keys)])
    export(cluster, url, "t", key=key)
    assert run(url, "SELECT n FROM t ORDER BY n") == [(1,), (2,)]
    send(cluster, "t", (encoded(cluster, "t-key", *keys[2]), None))
    export(cluster, url, "t", key=key)
    assert run(url, "SELECT n FROM t") == [(1,)]


def test_uuid_key_has_no_quotes_unless_its_row_has_them(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (k VARCHAR(40) PRIMARY KEY, n INT)", f"""INSERT INTO t VALUES ('"{ONE}"', 0)""")
    one, two = (encoded(cluster, "t-key", UUID_KEY, text) for text in (ONE, TWO))
    send(
        cluster,
        "t",
        (one, {"n": 1}),
        (two, {"n": 2}),
        (ONE.encode(), {"n": 3}),
        (f'"{TWO}"'.encode(), {"n": 4}),
    )
    export(cluster, url, "t")
    assert run(url, "SELECT k, n FROM t ORDER BY n") == [(f'"{ONE}"', 3), (TWO, 4)]
    send(cluster, "t", (one, None))
    export(cluster, url, "t")
    assert run(url, "SELECT k FROM t") == [(TWO,)]


@pytest.mark.parametrize(
    "schema",
    [
        record(
            ID,
            field("coupon", ["null", "string"]),
            field("tags", ["null", {"type": "array", "items": "int"}]),
        ),
        'syntax = "proto3"; message T { message Tags {} int64 id = 1; optional string coupon = 2; Tags tags = 3; }',
        '{"properties": {"id": {"type": "integer"}, "coupon": {"type": "string"}, "tags": {"type": "array"}}}',
    ],
    ids=["avro", "protobuf", "json"],
)
def test_field_that_is_null_at_first_has_a_column(cluster, url: str, schema) -> None:
    for value in ({"id": 1}, {"id": 2, "coupon": "SPRING"}):
        send(cluster, "t", (None, encoded(cluster, "t-value", schema, value)))
        export(cluster, url, "t")
    assert run(url, "SELECT coupon, tags FROM t ORDER BY id") == [(None, None), ("SPRING", None)]


def test_record_with_an_unrepresentable_time_is_rejected(cluster, url: str) -> None:
    schema = record(ID, field("ends", TIMESTAMP))
    values = [{"id": 1, "ends": 2**63 - 1}, {"id": 2, "ends": 0}]
    send(cluster, "t", *[(None, encoded(cluster, "t-value", schema, value)) for value in values])
    with pytest.raises(ConnectorError, match=f"t-0@0 was rejected.*field 'ends' is {2**63 - 1}"):
        export(cluster, url, "t")
    export(cluster, url, "t", errors_tolerance="all")
    assert run(url, "SELECT id FROM t") == [(2,)]


def test_late_version_widens_the_column_and_nan_is_kept(cluster, url: str) -> None:
    for type, value in (("int", 1), ("double", 2.75), ("double", "NaN")):
        send(cluster, "t", (None, encoded(cluster, "t-value", record(field("n", type)), {"n": value})))
        export(cluster, url, "t")
    first, second, third = (float(n) for (n,) in run(url, "SELECT n FROM t ORDER BY _offset"))
    assert (first, second, math.isnan(third)) == (1, 2.75, True)


def test_json_schema_keeps_digits_and_truncates_times(cluster, url: str) -> None:
    schema = '{"properties": {"n": {"type": "number"}, "at": {"type": "string", "format": "date-time"}}}'
    frame = encoded(cluster, "t-value", schema, {})[:5]
    send(cluster, "t", (None, frame + b'{"n":0.12345678901234567891,"at":"2025-12-31T23:59:59.9999999Z"}'))
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    [(number, at)] = run(url, "SELECT n, at FROM t")
    assert Decimal(number) == Decimal("0.12345678901234567891")
    at = at.astimezone(UTC) if isinstance(at, datetime) and at.tzinfo else at
    assert str(at).startswith("2025-12-31 23:59:59.999999")


def test_value_that_is_a_string_has_no_quotes(cluster, url: str) -> None:
    send(cluster, "t", (None, encoded(cluster, "t-value", '"string"', 'say "hi"')))
    export(cluster, url, "t")
    assert [row[:-3] for row in run(url, "SELECT * FROM t")] == [('say "hi"',)]


def test_offsets_are_converted_and_no_date_is_guessed(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (sold TIMESTAMP NULL)")
    times = ["2026-01-05T10:00:00+02:00", "2026-01-05T10:00:00+0200", "2026-01-05 10:00:00+02", "03/04/2026"]
    send(cluster, "t", *[(None, {"sold": text}) for text in times])
    export(cluster, url, "t", errors_deadletterqueue_topic_name="letters")
    assert [str(sold)[:19] for (sold,) in run(url, "SELECT sold FROM t")] == ["2026-01-05 08:00:00"] * 3
    assert [b"03/04" in letter.value for letter in dead_letters(cluster)] == [True]


@pytest.mark.parametrize("is_composite", [True, False])
def test_text_key_keeps_its_spelling_when_a_field_changes_its_type(cluster, url: str, is_composite) -> None:
    run(
        url,
        f"CREATE TABLE t (id VARCHAR(20), region INT, n INT, PRIMARY KEY (id{', region' * is_composite}))",
    )
    rest = {"region": 1} if is_composite else {}

    def key(type: str, id: float) -> bytes:
        schema = record(field("id", type), *(field(name, "int") for name in rest))
        return encoded(cluster, "t-key", schema, {"id": id, **rest})

    send(cluster, "t", (key("int", 1), {"n": 1}), (key("int", 2), {"n": 2}))
    export(cluster, url, "t")
    send(
        cluster,
        "t",
        (key("double", 1.0), {"n": 3}),
        (key("double", 2.0), None),
        (key("double", 2.5), {"n": 4}),
    )
    export(cluster, url, "t")
    assert run(url, "SELECT id, n FROM t ORDER BY n") == [("1", 3), ("2.5", 4)]


@pytest.mark.parametrize("schema", ['"long"', *(versions[0] for versions in KEY_VERSIONS.values())])
def test_integer_key_has_an_integer_column_if_its_size_is_limited(cluster, url: str, schema: str) -> None:
    is_bare = schema == '"long"'
    keys = [encoded(cluster, "t-key", schema, id if is_bare else {"id": id}) for id in (0, 2, 10)]
    send(cluster, "t", *[(key, {"n": 1}) for key in keys], (keys[1], None))
    export(cluster, url, "t")
    column_type = str if "properties" in schema else int  # JSON Schema's integers have no limit
    assert sorted(run(url, "SELECT * FROM t")) == [(column_type(0), 1), (column_type(10), 1)]


@pytest.mark.parametrize(("newer", "batch"), [(0, 2), (1, 2), (0, 200), (1, 200)])
@pytest.mark.parametrize("keys_max", [0, 100], ids=["on_disk", "in_memory"])
def test_newest_record_of_a_key_in_two_partitions_wins(
    cluster, url: str, monkeypatch, newer, batch, keys_max
) -> None:
    monkeypatch.setattr("streamlog.connectors.databases.moved_keys.KEYS_MAX", keys_max)
    old, new, default = KEY_VERSIONS["avro"]
    now_ms = time.time_ns() // 10**6
    cluster.create_topic("t", partitions=2)
    with cluster.producer(value_serializer="json") as producer:
        for id, value in ((1, {"n": 2}), (2, None)):
            key = encoded(cluster, "t-key", old, {"id": id})
            producer.send("t", {"n": 1}, key, partition=1 - newer, timestamp=now_ms - 1)
            key = encoded(cluster, "t-key", new, {"id": id, "region": default})
            producer.send("t", value, key, partition=newer, timestamp=now_ms)
    export(cluster, url, "t", max_poll_records=batch)
    assert run(url, "SELECT id, n FROM t") == [(1, 2)]


@pytest.mark.parametrize("constraint", ["", "PRIMARY KEY"])
def test_older_record_is_kept_if_its_key_does_not_identify_a_row(cluster, url: str, constraint) -> None:
    run(url, f"CREATE TABLE t (id INT {constraint})")
    now_ms = time.time_ns() // 10**6
    cluster.create_topic("t", partitions=3)
    with cluster.producer(value_serializer="json") as producer:
        for id in range(3):
            producer.send("t", {"id": id}, b"7", partition=id, timestamp=now_ms + id % 2)
    export(cluster, url, "t")
    assert run(url, "SELECT count(*) FROM t") == [(3,)]
