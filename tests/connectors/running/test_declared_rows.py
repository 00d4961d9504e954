"""Sources convert what people save to a topic's class, and reject the rest under their error policy."""

import json
from contextlib import nullcontext
from dataclasses import make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from ipaddress import IPv4Address
from pathlib import Path
from uuid import UUID

import pyarrow.parquet
import pydantic
import pytest

import streamlog
from streamlog import connectors, pitfalls
from streamlog.cli import main
from streamlog.connectors.resetting import clear_fields
from streamlog.connectors.running.positions import CHECKED
from streamlog.errors import ConnectorError
from tests.promises.archives import execute
from tests.support.waiting import until

Size, Floor = Enum("Size", {"LARGE": "large"}), IntEnum("Floor", {"FIRST": 1})
Line = make_dataclass("Line", [("price", Decimal)])
CELLS = {
    "note": (str, "", ""),
    "code": (str, "1,50", "1,50"),
    "room": (int | None, "", None),
    "seats": (int, "3,0", 3),
    "price": (Decimal, "1.234,50", Decimal("1234.50")),
    "arrived": (datetime, "31.01.2026", datetime(2026, 1, 31)),
    "due": (date, "2026-01-31 00:00:00", date(2026, 1, 31)),
    "wait": (timedelta, "PT300S", timedelta(minutes=5)),
    "paid": (bool, "1", True),
    "floor": (Floor, "1", Floor.FIRST),
    "lines": (list[Line], '"[{""price"": 9.5}]"', [Line(Decimal("9.5"))]),
}
"""The type of each field, a cell of a German CSV file, and its value."""
KINDS = {
    "dataclass": lambda **types: make_dataclass("Item", types.items()),
    "pydantic": lambda **types: pydantic.create_model(
        "Item", **{name: (one, ...) for name, one in types.items()}
    ),
}
SOURCES = {
    "csv": lambda: connectors.files("in.csv", format="csv", key="id"),
    "replace": lambda: connectors.files("in.csv", format="csv", key="id", replace=True),
    "json": lambda: connectors.files("in.jsonl", format="json", key="id"),
    "parquet": lambda: connectors.files("in.parquet", key="id"),
    "tables": lambda: connectors.tables("sqlite:///in.db", "t"),
    "query": lambda: connectors.query("sqlite:///in.db", "t", settle_ms=0),
}


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with streamlog.open("streamlog-data", shared=True, sync="off") as cluster:
        yield cluster


def save(*rows):
    """Write rows of an ID and a value for each kind of source."""
    objects = [{"id": key, "X": value} for key, value in rows]
    Path("in.csv").write_text("id,X\n" + "".join(f"{key},{value or ''}\n" for key, value in rows))
    Path("in.jsonl").write_text("".join(json.dumps(row) + "\n" for row in objects))
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(objects), "in.parquet")
    execute("in.db", "CREATE TABLE IF NOT EXISTS t (id PRIMARY KEY, X)")
    execute("in.db", f"REPLACE INTO t VALUES {', '.join(map(str, rows))}".replace("None", "NULL"))


def copy(cluster, source, **options):
    with connectors.Worker(cluster) as worker:
        worker.source("import", source, to="t", **options)
        worker.run(stop_at_end=True)


def declare(cluster, field_type, key=int):
    return cluster.declare_topic(
        "t", key=key, value=KINDS["dataclass"](x=field_type), table=True, partitions=2
    )


def current(topic):
    return {record.key: record.value and record.value.x for record in topic.read()}


@pytest.mark.parametrize("is_command", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_cells_are_converted_whatever_the_case_of_the_header(cluster, kind, is_command):
    model = KINDS[kind](**{name: cell[0] for name, cell in CELLS.items()})
    topic = cluster.declare_topic("t", value=model, partitions=2)
    Path("in.csv").write_text(f"{';'.join(CELLS).title()}\n{';'.join(cell[1] for cell in CELLS.values())}\n")
    if is_command:
        assert main(["produce", "t", "in.csv", "--format", "csv", "--sync", "off"]) == 0
    else:
        copy(cluster, connectors.files("in.csv", format="csv"))
    assert [record.value for record in topic.read()] == [
        model(**{name: cell[2] for name, cell in CELLS.items()})
    ]
    assert pitfalls.take() == []


@pytest.mark.parametrize("source", SOURCES)
def test_unreadable_rows_are_dead_letters_in_every_run(cluster, source):
    topic = declare(cluster, int)
    for rows in [(1, 3.0)], [(1, 3.0), (2, 4.5), (3, None), (4, 5.0)]:
        save(*rows)
        copy(cluster, SOURCES[source](), errors_deadletterqueue_topic_name="letters")
    assert current(topic) == {1: 3, 4: 5}
    assert len(list(cluster.topic("letters").read())) == 2


def test_one_bad_cell_does_not_reject_the_others_of_its_column(cluster):
    topic = declare(cluster, Decimal)
    Path("in.csv").write_text("id;x\n1;9,50\n2;ask\n3;1.200,00\n")
    copy(cluster, SOURCES["csv"](), errors_tolerance="all")
    assert current(topic) == {1: Decimal("9.50"), 3: 1200}
    assert pitfalls.take() == []


@pytest.mark.parametrize("source", ["csv", "replace"])
def test_missing_key_option_is_named(cluster, source):
    topic = declare(cluster, int)
    save((7, 5))
    with pytest.raises(ConnectorError, match="--key"):
        copy(cluster, connectors.files("in.csv", format="csv", replace=source == "replace"))
    copy(cluster, SOURCES[source]())
    assert list(map(tuple, cluster.sql("SELECT key, x FROM t"))) == [(7, 5)]
    assert current(topic)[7] == 5


def test_table_that_a_program_has_edited_takes_appended_rows(cluster):
    model = KINDS["dataclass"](x=int)
    topic = cluster.declare_topic("t", key=int, value=model, table=True, partitions=2)
    save((1, 1))
    copy(cluster, SOURCES["replace"]())
    topic.write(model(9), key=9)
    save((1, 2))
    with pytest.raises(ConnectorError, match="append=True"):
        copy(cluster, SOURCES["replace"]())
    copy(cluster, connectors.files("in.csv", format="csv", key="id", append=True))
    assert current(topic) == {1: 2, 9: 9}


def test_error_names_the_topic_field_and_value(cluster):
    topic = declare(cluster, Size)
    save((1, "huge"))
    with pytest.raises(ConnectorError, match=r"topic 't'.*field 'x'.*'huge'"):
        copy(cluster, SOURCES["csv"]())
    assert current(topic) == {}


@pytest.mark.parametrize("source", ["json", "tables"])
@pytest.mark.parametrize(
    ("key_format", "text", "key", "value_format"),
    [
        (int, "7.0", 7, bytes),
        ("int64", "7", 7, "json"),
        (UUID, UUID(int=255).hex.upper(), UUID(int=255), str),
        (date, "2026-01-05 00:00:00", date(2026, 1, 5), "json"),
        (Size, "large", Size.LARGE, "msgpack"),
    ],
)
def test_keys_are_converted_or_rejected(cluster, source, key_format, text, key, value_format):
    topic = cluster.declare_topic("t", key=key_format, value=value_format, table=True, partitions=2)
    save((text, 1), ("unknown!", 2))
    copy(cluster, SOURCES[source](), errors_deadletterqueue_topic_name="letters")
    assert [record.key for record in topic.read()] == [key]
    topic.write(None, key=key)
    assert len({(record.partition, record.key) for record in cluster.topic("t").read()}) == 1
    assert len(list(cluster.topic("letters").read())) == 1


def test_earlier_connector_keeps_only_the_spelling_of_stored_keys(cluster):
    uuid = UUID(int=255)
    cluster.declare_topic("t", key=int, value=KINDS["dataclass"](X=UUID), partitions=2)
    save(("1", str(uuid)))
    copy(cluster, SOURCES["json"]())
    clear_fields(cluster, "import", "t", [CHECKED])
    with cluster.producer() as producer:
        producer.send("t", b'{"X":"%b"}' % str(uuid).encode(), key=b"2.0")
    save(("1", str(uuid)), ("2.0", uuid.hex), ("3.0", uuid.hex), ("unknown!", uuid.hex), ("4", None))
    copy(cluster, SOURCES["json"](), errors_deadletterqueue_topic_name="letters")
    records = list(cluster.topic("t").read())
    assert sorted(record.key for record in records) == [b"1", b"2.0", b"2.0", b"3"]
    assert all(str(uuid).encode() in record.value for record in records)
    assert len(list(cluster.topic("letters").read())) == 2


def test_running_source_follows_a_wider_class(cluster):
    declare(cluster, int)
    save((1, 1))
    with connectors.Worker(cluster) as worker:
        worker.source("import", SOURCES["query"](), to="t")
        until(lambda: worker.copied == 1)
        topic = declare(cluster, int | None)
        save((2, None))
        worker.run(stop_at_end=True)
    assert current(topic) == {1: 1, 2: None}


@pytest.mark.parametrize(("tolerance", "rows"), [(None, {1: 1, 2: 2, 3: 3}), ("all", {1: 7, 2: 2, 3: None})])
def test_replace_keeps_the_earlier_version_of_a_rejected_row(cluster, tolerance, rows):
    topic = declare(cluster, int)
    for export in [(1, 1), (2, 2), (3, 3)], [(1, 7), (2, 2.5)], [(9, 0.5)]:
        save(*export)
        with (
            nullcontext()
            if tolerance or len(export) == 3
            else pytest.raises(ConnectorError, match="unfit row")
        ):
            copy(cluster, SOURCES["replace"](), errors_tolerance=tolerance)
    assert current(topic) == rows


def test_csv_time_keeps_its_offset(cluster):
    topic = declare(cluster, datetime)
    Path("in.csv").write_text("id,x\n1,2026-03-01T00:30:00+02:00\n")
    copy(cluster, SOURCES["csv"]())
    assert current(topic)[1].isoformat() == "2026-03-01T00:30:00+02:00"


@pytest.mark.parametrize("route", ["produce", "csv", "json", "before the declaration"])
def test_column_with_other_punctuation_fills_its_field(cluster, route):
    item = make_dataclass("Item", [("unit_price", Decimal, 0), ("offset", int, 0)])
    Path("in.csv").write_text("Unit Price;_offset\n9,50;7\n")
    Path("in.json").write_text('{"unit-price": 9.50, "_offset": 7}')
    if route == "before the declaration":
        cluster.create_topic("t", partitions=2)
        copy(cluster, connectors.files("in.csv", format="csv"))
    topic = cluster.declare_topic("t", value=item, partitions=2)
    if route == "produce":
        assert main(["produce", "t", "in.csv", "--format", "csv", "--sync", "off"]) == 0
    elif route in ("csv", "json"):
        copy(cluster, connectors.files(f"in.{route}", format=route))
    assert [record.value for record in topic.read()] == [item(Decimal("9.5"), 0)]


def test_unused_column_stops_an_import_despite_its_dead_letters(cluster):
    topic = cluster.declare_topic("t", value=make_dataclass("Item", [("price", int, 0)]), partitions=2)
    Path("a.csv").write_text("price\n1\n")
    Path("b.csv").write_text("cost\n2\n")
    with pytest.raises(ConnectorError, match=r"b\.csv has no column for the field 'price'"):
        copy(cluster, connectors.files("*.csv", format="csv"), errors_deadletterqueue_topic_name="letters")
    copy(cluster, connectors.files("*.csv", format="csv", columns=["price"]))
    assert sorted(record.value.price for record in topic.read()) == [1, 2]
    assert not list(cluster.topic("letters").read())


def test_invalid_address_is_a_dead_letter(cluster):
    topic = declare(cluster, IPv4Address)
    save((1, "192.0.2.1"), (2, "192.0.2"))
    copy(cluster, SOURCES["json"](), errors_deadletterqueue_topic_name="letters")
    assert current(topic) == {1: IPv4Address("192.0.2.1")} and len(list(cluster.topic("letters").read())) == 1


def test_rejected_row_is_resent_only_once_the_class_can_read_it(cluster, capsys):
    topic = declare(cluster, int)
    Path("in.csv").write_text("id,x\n1,1\n2,2.5\n")
    copy(cluster, SOURCES["csv"](), errors_deadletterqueue_topic_name="letters")
    command = ["connect", "resend", "letters", "--to", "t"]
    assert main(command) != 0 and "--skip" in capsys.readouterr().err
    assert current(topic) == {1: 1}
    topic = declare(cluster, float)
    assert main(command) == 0
    assert current(topic) == {1: 1, 2: 2.5}
