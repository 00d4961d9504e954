"""`produce`, `consume` and `topics describe` use the description of a declared topic."""

from dataclasses import dataclass
from decimal import Decimal

import pytest

import streamlog
from streamlog import serde


@dataclass
class Order:
    code: str
    count: int
    total: Decimal
    gift: bool = False


def declared_records(store, **formats):
    with streamlog.open(store) as cluster:
        return [(record.key, record.value) for record in cluster.declare_topic("orders", **formats).read()]


@pytest.mark.parametrize(
    ("key", "value"), [(int, Order), ("int64", serde.msgpack(Order)), (int, serde.avro(Order))]
)
def test_text_is_converted_from_and_to_the_declared_formats(cli, store, key, value):
    declared_records(store, key=key, value=value)
    assert (
        cli(
            "produce", "orders", "--format", "csv", "--key", "042", stdin=b"code,count,total\n7,2,9.50\n"
        ).code
        == 0
    )
    printed = cli("consume", "orders", "--format", "json")
    assert printed.json["key"] == "42"
    assert cli("produce", "orders", "--format", "json", stdin=printed.out).code == 0
    assert declared_records(store, key=key, value=value) == [(42, Order("7", 2, Decimal("9.50")))] * 2


@pytest.mark.parametrize(("cell", "gift"), [(b"", False), (b"1", True)])
def test_csv_cell_gets_the_declared_type_or_default(cli, store, cell, gift):
    declared_records(store, value=Order)
    cli("produce", "orders", "--format", "csv", stdin=b"code,count,total,gift\na,2,1,%b\n" % cell)
    assert declared_records(store, value=Order) == [(None, Order("a", 2, Decimal(1), gift))]


def test_key_that_cannot_be_converted_is_rejected(cli, store):
    declared_records(store, key="int64")
    result = cli("produce", "orders", "--key", "8letters", stdin=b"x\n")
    assert result.code == 1 and "cannot hold this key" in result.err


ROW = b'{"code": "a", "count": %b, "total": "1"}'
MISFITS = {
    "field": ({"value": Order}, (), ROW % b'"many"'),
    "missing": ({"value": Order}, ("--format", "json"), b'{"code": "a"}'),
    "envelope": ({"value": Order}, ("--format", "json"), b'{"value": %b}' % (ROW % b"null")),
    "pair": ({"value": Order}, ("--format", "key-value"), b"k\t" + ROW % b"1.5"),
    "cell": ({"value": Order}, ("--format", "csv"), b"code,count,total\na,many,1"),
    "msgpack": ({"value": serde.msgpack(Order)}, (), ROW % b"[]"),
    "scalar": ({"value": int}, (), b"one"),
    "json": ({"value": "json"}, (), b"{broken"),
    "text": ({"value": str}, (), b"caf\xe9"),
    "key": ({"key": int}, ("--key", "one"), b"x"),
}


@pytest.mark.parametrize("misfit", MISFITS)
def test_record_that_the_class_cannot_read_is_stored_only_with_raw(cli, store, misfit):
    formats, options, line = MISFITS[misfit]
    declared_records(store, partitions=2, **formats)
    result = cli("produce", "orders", *options, stdin=line + b"\n")
    assert result.code == 1 and "cannot hold this" in result.err and "--raw" in result.err
    assert declared_records(store, **formats) == []
    assert cli("produce", "orders", *options, "--raw", stdin=line + b"\n").code == 0
    with pytest.raises(streamlog.errors.DeserializationError):
        declared_records(store, **formats)


@pytest.mark.parametrize(
    ("value", "line"), [(Order, ROW % b"1"), ("json", b"[1,  2]"), (str, b" a "), (bytes, b"\xe9")]
)
def test_record_that_fits_keeps_its_bytes(cli, store, value, line):
    declared_records(store, value=value)
    assert cli("produce", "orders", stdin=line + b"\n").code == 0
    assert cli("consume", "orders").out == line + b"\n"


def test_tombstone_is_not_checked(cli, store):
    formats = {"key": int, "value": Order, "table": True}
    declared_records(store, **formats)
    assert cli("produce", "orders", "--key", "1", "--null", "-", stdin=b"-\n").code == 0
    assert declared_records(store, **formats) == [(1, None)]


def test_event_store_is_described_but_printed_as_stored(cli, store):
    with streamlog.open(store) as cluster:
        cluster.event_store("orders", key="int64", value="json").append(42, [{}])
    assert cli("consume", "orders", "--format", "key").out == b"\0\0\0\0\0\0\0*\n"
    holds = cli("topics", "describe", "orders", "--json").json[0]["holds"]
    assert holds == {"kind": "events", "key": "int64", "value": "json", "columns": {}}
