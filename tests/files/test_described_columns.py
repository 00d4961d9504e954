"""Decoding a batch gives the results, types, warnings and errors of decoding its records one by one."""

import random
from dataclasses import dataclass
from datetime import date, datetime, time
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

import streamlog
from streamlog.client.arrow import declared_columns
from streamlog.client.declarations.descriptions import description_of
from streamlog.columns import Columns
from streamlog.connectors.running import described_records
from streamlog.errors import DeserializationError
from streamlog.files import described_columns
from streamlog.files.arrow_columns import timestamp_array
from streamlog.files.described_columns import DescribedColumns
from streamlog.files.typed_columns import parsed_column
from streamlog.record import Record
from streamlog.sql.formats import column_decoders, typed_json, value_formats
from streamlog.sql.persistent.catalogue.described import Reading
from streamlog.values.times import timestamp_of

SEEDS = [range(250), pytest.param(range(250, 2_000), marks=pytest.mark.long)]


@dataclass
class Order:
    id: int
    total: Decimal
    at: datetime
    day: date
    clock: time
    code: UUID
    data: bytes
    prices: list[Decimal]
    mixed: int | str
    paid: bool | None = None
    item: str = "tea"
    weight: float = 1.5


@dataclass
class Payment:
    at: datetime | None
    total: Decimal = Decimal("0.125")


@dataclass
class Parcel:
    id: int
    day: date
    clock: time
    code: UUID
    data: bytes
    paid: bool | None = None
    item: str = "tea"
    weight: float = 1.5


@dataclass
class Refund:
    id: int
    total: Decimal = Decimal(7)


@dataclass
class Invoice:
    id: int
    refund: Refund


def quoted(text):
    return [f'"{cell}"' for cell in text.split("|")]


# The first spelling of each field is regular.
CELLS = {
    "id": ["1", "-0", "2.0", "2.5", "1e3", '"3"', str(2**63 - 1), str(2**63), str(2**70)],
    "total": [
        *quoted("1.50|0|-0|-0.00|0.5|-12345.678|007|+1|.5|1.|1E+3|1e-7|1_0| 1|NaN|Infinity|1-2|٣|1\\n"),
        *quoted(f"{'9' * 19}.{'9' * 19}|{'9' * 40}|0.{'1' * 38}|0.{'1' * 80}"),
        *["5", "1.10", "1e2"],
    ],
    "at": [
        *(f'"2026-01-05T10:00:00{end}"' for end in ("Z", "", ".123456Z", ".5", ".9999999Z", "z", "Z\\n")),
        *(f'"2026-01-05 10:00:00{end}"' for end in ("+02:00", "-00:00", "-09:30", "+24:00", "+01:60")),
        *quoted("2026-01-05|2026-02-30T10:00:00Z|2026-01-05T24:00:00|2026-01-05T23:59:60Z"),
        *quoted("0001-01-01T00:00:00+01:00|9999-12-31T23:59:59-01:00|1969-12-31T23:59:59.500Z"),
        "1700000000000",
    ],
    "day": [*quoted("2026-01-05|0001-01-01|0000-01-01|2026-02-30|20260105|2026-01-05T10:00:00"), "20000"],
    "clock": [*quoted("10:00:00|10:00:00.250000|10:00:00.9999999|10:00:00+02:00|24:00:00|10:00"), "1000"],
    "code": quoted(f"{UUID(int=171)}|{UUID(int=171).hex.upper()}"),
    "data": quoted("YWJj|YQ"),
    "prices": ['["1.5"]', '["0.125", null, 3]', '["x"]'],
    "mixed": ["1", '"a"', "1.10"],
    "paid": ["true", "false", "1"],
    "item": [*quoted("é|a\\nb|\\ud800|\udcff|2026-01-05"), "1.0"],
    "weight": ["0.1", "2", "-0.0", "1e999", "1e-999", str(2**53 + 1), "NaN", '"NaN"'],
    "type": quoted("Payment|Refund|Other"),
    "refund": ['{"id":1,"total":"2"}', '{"id":1}'],
}
MISFITS = ["null", "null", "null", '""', '"x"', "true", "[]", "{}"]
VALUES = [None, None, None, None, b"", b"null", b"{}", b"[]", b"7", b"{", b"{}\n{}", b"\xff"]


@pytest.fixture(scope="module")
def descriptions(tmp_path_factory):
    with streamlog.open(tmp_path_factory.mktemp("described")) as cluster:
        topics = [
            cluster.declare_topic(f"t{number}", value=value, partitions=2)
            for number, value in enumerate([Order, Payment, Payment | Refund, Invoice, Parcel])
        ]
        return [description_of(cluster, topic.name) for topic in topics]


def regular(description):
    return {field.name: CELLS[field.name][0] for field in description.columns}


def encoded(cells, separator=","):
    text = separator.join(f'"{name}":{cell}' for name, cell in cells.items())
    return f"{{{text}}}".encode(errors="surrogateescape")


def batch(rng, description):
    """Return a few values. Most batches have only one irregularity, so that no other hides it."""
    rows = [regular(description) for _ in range(4)]
    for name in rng.sample(list(rows[0]), rng.choice([1, 1, 2])):
        change = rng.random()
        cell = rng.choice(CELLS[name] if rng.random() < 0.8 else MISFITS)
        for row in rng.sample(rows, rng.choice([1, 4])):
            del row[name]
            if change < 0.85:
                row[name] = cell
            if 0.8 < change < 0.9:
                row[rng.choice(["extra", name.upper()])] = cell
    return [
        rng.choice(VALUES) if rng.random() < 0.05 else encoded(row, rng.choice([",", ",\n "])) for row in rows
    ]


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except (ValueError, msgspec.DecodeError, DeserializationError) as error:
        return repr(error)


def through_sql(description, batches, rng):
    decoder = Reading(description).values(value_formats.JsonValues({}))
    results = []
    for values in batches:
        for names in list(decoder.columns), *(rng.sample(list(decoder.columns), 2) for _ in range(3)):
            part = Columns("t", 0, range(len(values)), values=values)
            results.append(decoder.read(part, names, lambda *report: results.append(report)))
    return list(map(repr, results))


def through_arrow(description, batches, rng):
    column = declared_columns.DeclaredColumn(pytest.importorskip("pyarrow"), description.value)
    for values in batches:
        column.observe([values], keeps_arrays=rng.random() < 0.5)
    arrays = [outcome(column.array, values) for values in batches]
    return [one if isinstance(one, str) else (one.type, repr(one.to_pylist())) for one in arrays]


def through_sink(description, batches, rng):
    described = described_records.DescribedRecords(description)
    results = []
    for values in batches:
        described.check_batch(records := [Record("t", value=value) for value in values])
        results += [outcome(described.converted, record, record, record) for record in records]
    return [one if isinstance(one, str) else (one.value, one.headers) for one in results]


@pytest.mark.parametrize("seeds", SEEDS)
@pytest.mark.parametrize("route", [through_sql, through_arrow, through_sink])
def test_batches_equal_single_records(descriptions, monkeypatch, route, seeds):
    for seed in seeds:
        rng = random.Random(seed)
        (description,) = rng.choices(descriptions, [8, 8, 3, 1, 8])
        batches = [batch(rng, description) for _ in range(3)]
        results = [route(description, batches, random.Random(seed))]
        with monkeypatch.context() as patch:
            patch.setattr(typed_json, "_typed_fields", None)
            patch.setattr(described_columns, "_typed_fields", None)
            results.append(route(description, batches, random.Random(seed)))
            patch.setattr(DescribedColumns, "read", lambda *_: None)
            patch.setattr(value_formats, "parsed_strings", lambda *_: None)
            assert results == [route(description, batches, random.Random(seed))] * 2, (seed, batches)


@pytest.mark.parametrize(
    ("route", "module", "parser"),
    [
        (through_sql, column_decoders, "cast"),
        (through_arrow, declared_columns.DeclaredColumn, "_converted"),
        (through_sink, described_records, "timestamp_of"),
    ],
)
@pytest.mark.parametrize("zone", ["", "Z", "+02:00"])
def test_defaults_and_tombstones_stay_on_the_batch_path(
    descriptions, monkeypatch, route, module, parser, zone
):
    cells = {"at": f'"2026-01-05T10:00:00{zone}"'}
    values = [encoded(cells), None, encoded(cells | {"total": '"1.5"'})]
    monkeypatch.setattr(module, parser, lambda *_: pytest.fail("a single value was parsed"))
    assert "0.125" in str(route(descriptions[1], [values], random.Random(0)))


@pytest.mark.skipif(described_columns._typed_fields is None, reason="needs the C extension")
def test_arrow_uses_the_extension_unless_it_would_round(descriptions, monkeypatch):
    parcel = descriptions[-1]
    large = encoded(regular(parcel) | {"weight": str(2**53 + 1)})
    assert "ArrowInvalid" in str(through_arrow(parcel, [[large]], random.Random(0)))
    monkeypatch.setattr(described_columns, "struct_columns", lambda *_: pytest.fail("msgspec was used"))
    assert "0.1" in str(through_arrow(parcel, [[encoded(regular(parcel)), None]], random.Random(0)))


@pytest.mark.parametrize("count", [10_000, pytest.param(200_000, marks=pytest.mark.long)])
def test_column_parsers_read_mutated_times_like_the_reference(count):
    arrow = pytest.importorskip("pyarrow")
    rng = random.Random(1)
    accepted = 0
    for _ in range(count):
        text = rng.choice(["2024-02-29", "0000-12-31", "0001-01-01", "9999-12-31", "1969-12-31"])
        zone = rng.choice(["", "", "Z", "+02:00", "-23:59", "+0530", "-01"])
        text += "T23:50:09.1234567"[: rng.choice([9, 16, rng.randrange(18)])] + zone
        for at in rng.sample(range(len(text)), rng.randrange(3)):
            text = text[:at] + rng.choice(["", *"01469 TtZz:+-.,"]) + text[at + rng.randrange(2) :]
        if (array := timestamp_array(arrow, arrow.array([text], arrow.string()), bool(zone))) is not None:
            accepted += 1
            assert array.to_pylist() == [timestamp_of(text)], text
        if values := parsed_column("timestamptz" if zone else "timestamp", [text]):
            assert repr(values) == repr([timestamp_of(text)]), text
    assert accepted > count / 10
