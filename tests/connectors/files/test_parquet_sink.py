"""Topics as Parquet files."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import pytest

from streamlog import Record, connectors
from streamlog.errors import ConfigError, ConnectorError
from streamlog.files.column_types import HEADER
from tests.support import waiting

pytest.importorskip("pyarrow")
import pyarrow.dataset
import pyarrow.parquet

DAY_MS = 86_400_000


@pytest.fixture
def lake(tmp_path: Path) -> Path:
    return tmp_path / "lake"


@pytest.fixture
def export(cluster, lake: Path):
    """Send records, write the topic to the lake, and return the files that are new."""

    def export(*sent: Record | bytes | dict, connector: dict | None = None, **options) -> list[Path]:
        before = files_in(lake)
        cluster.create_topic("t", exist_ok=True)
        with cluster.producer() as producer:
            for row in sent:
                value = json.dumps(row).encode() if isinstance(row, dict) else row
                producer.send_many("t", [value if isinstance(value, Record) else Record(value=value)])
        with connectors.Worker(cluster) as worker:
            worker.sink("lake", connectors.parquet(lake, **options), "t", **(connector or {}))
            worker.run(stop_at_end=True)
        return [path for path in files_in(lake) if path not in before]

    return export


def files_in(lake: Path) -> list[Path]:
    return sorted(lake.rglob("*.parquet"))


def rows(path: Path) -> list[dict]:
    """Return the rows of a file without the origin columns."""
    return [
        {name: value for name, value in row.items() if not name.startswith("_")}
        for row in pyarrow.parquet.read_table(path, partitioning=None).to_pylist()
    ]


def test_a_column_is_the_same_in_the_files_of_all_partitions(cluster, export, lake: Path) -> None:
    cluster.create_topic("t", partitions=2)
    export(
        Record(partition=0, value=b'{"n":1}'),
        Record(partition=1, value=b'{"n":"x"}'),
        connector={"errors_tolerance": "all"},
    )
    assert [rows(path) for path in files_in(lake)] == [[{"n": 1}]]


@pytest.mark.parametrize("types", [None, "integer"])
def test_field_matches_a_column_in_another_case(export, lake: Path, types) -> None:
    def row(**cells):
        return (
            csv_row(dict.fromkeys(cells, types), **{name: str(n) for name, n in cells.items()})
            if types
            else cells
        )

    export(row(Amount=100), row(AMOUNT=50))
    export(row(amount=10))
    assert rows(lake) == [{"Amount": 100}, {"Amount": 50}, {"Amount": 10}]
    with pytest.raises(ConnectorError, match="only in case"):
        export(row(amount=1, Amount=2))


def test_fields_are_columns(export) -> None:
    [path] = export(
        Record(key=b"a", value=b'{"n": 1, "price": 2, "is": true, "tags": ["x"], "none": null}', timestamp=7),
        Record(key=b"b", value=b'{"n": 2, "price": 0.5, "name": "\xc3\xa4"}', timestamp=8),
        Record(key=b"a", value=None, timestamp=9),
    )
    table = pyarrow.parquet.read_table(path)
    assert {field.name: str(field.type) for field in table.schema} == {
        "none": "string",
        "key": "string",
        "n": "int64",
        "price": "double",
        "is": "bool",
        "tags": "string",
        "name": "string",
        "_partition": "int32",
        "_offset": "int64",
        "_timestamp": "timestamp[ms, tz=UTC]",
    }
    nothing = dict.fromkeys(["n", "price", "is", "tags", "name", "none"])
    assert rows(path) == [
        {**nothing, "key": "a", "n": 1, "price": 2.0, "is": True, "tags": '["x"]'},
        {**nothing, "key": "b", "n": 2, "price": 0.5, "name": "ä"},
        {**nothing, "key": "a"},
    ]
    assert table["_offset"].to_pylist() == [0, 1, 2]
    assert [time.timestamp() for time in table["_timestamp"].to_pylist()] == [0.007, 0.008, 0.009]


def test_values_that_are_not_objects(export) -> None:
    [path] = export(b"7", b"a line \xff", Record(value=b"with header", headers=(("file", b"a.log"),)))
    assert rows(path) == [
        {"value": "7", "file": None},
        {"value": "a line \\xff", "file": None},
        {"value": "with header", "file": "a.log"},
    ]


def test_new_and_changed_columns(export, cluster, lake: Path) -> None:
    """New fields add columns and integers widen to floats. Other changes become dead letters, or else text."""
    export({"n": 1})
    [path] = export({"n": 1.5, "more": "x"})
    assert rows(path) == [{"n": 1.5, "more": "x"}]
    [path] = export(
        {"n": 2},
        {"n": "x"},
        {"n": 3},
        {"n": 10**40},
        connector={"errors_deadletterqueue_topic_name": "letters"},
    )
    assert rows(path) == [{"n": 2.0, "more": None}, {"n": 3.0, "more": None}]
    assert [letter.value for letter in cluster.topic("letters")[0].read()] == [
        b'{"n": "x"}',
        b'{"n": %d}' % 10**40,
    ]
    duckdb = pytest.importorskip("duckdb")
    found = duckdb.sql(f"SELECT n, more FROM read_parquet('{lake}/*.parquet', union_by_name=true) ORDER BY n")
    assert found.fetchall() == [(1.0, None), (1.5, "x"), (2.0, None), (3.0, None)]
    export({"n": "y"})
    assert [row["n"] for path in sorted(lake.glob("*.parquet")) for row in rows(path)] == [
        "1",
        "1.5",
        "2",
        "3",
        "y",
    ]


def test_folders_by_day_and_field(export, lake: Path) -> None:
    made = export(
        Record(value=b'{"country": "de", "n": 1}', timestamp=0),
        Record(value=b'{"country": "../x/=", "n": 2}', timestamp=DAY_MS),
        Record(value=b'{"n": 3}', timestamp=DAY_MS - 1),
        Record(value=b'{"country": "de", "n": 4}', timestamp=5),
        by_day=True,
        partition_by="country",
    )
    assert {str(path.parent.relative_to(lake)): [row["n"] for row in rows(path)] for path in made} == {
        "day=1970-01-01/country=de": [1, 4],
        "day=1970-01-01/country=__HIVE_DEFAULT_PARTITION__": [3],
        "day=1970-01-02/country=..%2Fx%2F%3D": [2],
    }
    table = pyarrow.dataset.dataset(lake, partitioning="hive").to_table().to_pylist()
    assert sorted((row["n"], row["country"]) for row in table) == [
        (1, "de"),
        (2, "../x/="),
        (3, None),
        (4, "de"),
    ]


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ({"day": 7}, "'day' is reserved for directory names"),
        ({"_offset": 7}, "'_offset' is reserved"),
        ({"country": ["de"]}, "cannot be a directory name"),
        ({"country": "x" * 300}, "too long"),
    ],
)
def test_invalid_partition_values_and_reserved_names_are_rejected(export, value: dict, why: str) -> None:
    with pytest.raises(ConnectorError, match=why):
        export(value, by_day=True, partition_by=["country"])


def test_file_size_limits(export) -> None:
    sent = [b'{"n": %d}' % number for number in range(100)]
    made = export(*sent, file_records_max=30, connector={"max_poll_records": 10})
    assert [len(rows(path)) for path in made] == [30, 30, 30, 10]
    assert len(export(*sent, file_bytes_max=200, connector={"max_poll_records": 10})) > 3


def test_file_is_written_after_the_time_limit(cluster, lake: Path) -> None:
    cluster.create_topic("t")
    with connectors.Worker(cluster) as worker:
        worker.sink("lake", connectors.parquet(lake, file_ms_max=1), "t")
        with cluster.producer() as producer:
            producer.send("t", b"1")
        waiting.until(lambda: files_in(lake))


def test_buffered_records_are_written_on_stop(cluster, lake: Path) -> None:
    cluster.create_topic("t")
    with cluster.producer() as producer:
        producer.send_many("t", [(None, b"1"), (None, b"2")])
    with connectors.Worker(cluster) as worker:
        worker.sink("lake", connectors.parquet(lake), "t")
        [connector] = worker._connectors.values()
        waiting.until(lambda: len(connector._batch) == 2)
        assert files_in(lake) == []
    [path] = files_in(lake)
    assert [row["value"] for row in rows(path)] == ["1", "2"]
    assert sum(worker.offsets("lake").values()) == 2


def test_options_are_checked(lake: Path) -> None:
    with pytest.raises(ConfigError, match="file_records_max=0"):
        connectors.parquet(lake, file_records_max=0)
    with pytest.raises(ConfigError, match="by_day"):
        connectors.parquet(lake, by_day=True, partition_by="day")


def column(lake: Path, name: str) -> list:
    """Return a column of all files. This fails unless it has the same type in each."""
    tables = [pyarrow.parquet.ParquetFile(path).read([name]) for path in files_in(lake)]
    return pyarrow.concat_tables(tables)[name].to_pylist()


def csv_row(types: dict[str, str], **cells: str) -> Record:
    return Record(value=json.dumps(cells).encode(), headers=((HEADER, json.dumps(types).encode()),))


def test_widening_converts_earlier_files(export, lake: Path) -> None:
    literals = ["10", "10.4", "12345678901234.1234567891", "0.00000000000000000001", "7"]
    for count, literal in enumerate(literals, 1):
        export(b'{"n": %s, "part": "a"}' % literal.encode(), partition_by="part")
        assert [Decimal(str(number)) for number in column(lake, "n")] == [
            Decimal(number) for number in literals[:count]
        ]


def test_one_partition_widens_the_files_of_all(cluster, export, lake: Path) -> None:
    cluster.create_topic("t", partitions=3)
    export(Record(partition=2, value=b'{"n": 3}'))
    export(Record(partition=0, value=b'{"n": 1}'), Record(partition=1, value=b'{"n": 1.5}'))
    export(Record(partition=2, value=b'{"n": 4}'))
    assert column(lake, "n") == [1, 1.5, 3, 4]


def test_column_widened_by_another_worker_is_adopted(lake: Path) -> None:
    first = connectors.parquet(lake)
    second = connectors.parquet(lake)
    assert first.positions() == second.positions() == {}
    first.write([Record("t", 0, 0, value=b'{"n": 1}')], {"lake t-0 id": 1})
    second.write([Record("t", 1, 0, value=b'{"n": 0.5}')], {"lake t-1 id": 1})
    first.write([Record("t", 0, 1, value=b'{"n": 2}')], {"lake t-0 id": 2})
    assert column(lake, "n") == [1, 2, 0.5]


def test_widening_never_rounds_stored_values_or_touches_other_files(export, lake: Path) -> None:
    export({"n": 1, "m": 1})
    [path] = export({"n": 2**60 + 1})
    other = lake / "merged.parquet"
    other.write_bytes(path.read_bytes())
    before = other.read_bytes()
    [new] = export({"n": 1e-25}, {"n": 2, "m": 0.5}, connector={"errors_tolerance": "all"})
    assert other.read_bytes() == before
    other.unlink()
    assert column(lake, "n") == [1, 2**60 + 1, 2]
    assert column(lake, "m") == [1, None, 0.5]
    assert len(rows(new)) == 1


@pytest.mark.parametrize(
    "numbers", [(2**53 + 1, 0.5), (0.1, -(2**63)), (1, 2**64), (2**63 - 1, 0.1 + 0.2, 7)]
)
@pytest.mark.parametrize("is_one_run", [True, False])
def test_large_integers_among_fractions_make_a_decimal_column(
    cluster, export, lake: Path, numbers: tuple, is_one_run: bool
) -> None:
    cluster.create_topic("t", partitions=3)
    records = [Record(partition=at, value=b'{"n": %r}' % number) for at, number in enumerate(numbers)]
    for run in [records] if is_one_run else zip(records):
        export(*run)
    assert column(lake, "n") == [Decimal(repr(number)) for number in numbers]


def test_large_integer_is_rejected_if_no_decimal_holds_the_other_numbers(export, lake: Path) -> None:
    export({"n": 1e-30}, {"n": 2**53 + 1}, {"n": 1e300}, connector={"errors_tolerance": "all"})
    assert column(lake, "n") == [1e-30, 1e300]


def test_long_numbers_in_nested_values_keep_their_digits(export) -> None:
    [path] = export(b'{"list": [0.1234567890123456789012], "n": 0.30000000000000004}')
    assert rows(path) == [{"list": "[0.1234567890123456789012]", "n": 0.1 + 0.2}]


def test_field_named_key_does_not_replace_the_record_key(export) -> None:
    [path] = export(Record(key=b"1", value=b'{"key": 1}'), b'{"key": 2}')
    assert rows(path) == [{"key": 1}, {"key": 2}]
    [path] = export(Record(key=b"a", value=b'{"key": 3}'), Record(key=b"b", value=None))
    assert pyarrow.parquet.read_table(path, columns=["_key", "key"]).to_pydict() == {
        "_key": ["a", "b"],
        "key": [3, None],
    }


def test_csv_types_are_applied(export) -> None:
    types = {"price": "double:,", "day": "date:dmy", "at": "timestamptz", "paid": "boolean"}
    [path] = export(
        csv_row(
            types, id="007", price="1.234,50", day="01.03.2024", at="2024-03-01T10:00:00+01:00", paid="no"
        ),
        csv_row(types, id="008", price="N/A"),
    )
    at = datetime(2024, 3, 1, 9, tzinfo=UTC)
    assert rows(path) == [
        {"id": "007", "price": 1234.5, "day": date(2024, 3, 1), "at": at, "paid": False},
        {"id": "008", **dict.fromkeys(types)},
    ]


def test_columns_follow_later_csv_rows(export, lake: Path) -> None:
    export(csv_row({"n": "integer", "day": "date"}, n="1", day="2024-03-01", price="9.50"))
    export(
        csv_row({"day": "timestamp", "price": "double"}, n="about 2", day="2024-03-01 10:00", price="1.50")
    )
    assert column(lake, "n") == ["1", "about 2"]
    assert column(lake, "day") == [datetime(2024, 3, 1), datetime(2024, 3, 1, 10)]
    assert column(lake, "price") == ["9.50", "1.50"]


def test_sink_stops_before_a_file_whose_type_the_earlier_ones_cannot_take(
    cluster, export, lake, tmp_path
) -> None:
    cluster.create_topic("t", partitions=2)
    [first] = export({"n": 1})
    table = pyarrow.parquet.read_table(first, partitioning=None)
    pyarrow.parquet.write_table(table.set_column(table.column_names.index("n"), "n", [["one"]]), first)
    content = first.read_bytes()
    with pytest.raises(ConnectorError, match=r"type of column 'n'.*new directory"):
        export({"n": 2, "added": 3})
    assert files_in(lake) == [first] and first.read_bytes() == content
    with connectors.Worker(cluster) as worker:
        worker.sink("new", connectors.parquet(tmp_path / "new"), "t")
        worker.run(stop_at_end=True)
    assert sorted(row["n"] for path in files_in(tmp_path / "new") for row in rows(path)) == [1, 2]
