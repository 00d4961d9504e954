"""The file sink."""

import csv
import gzip
import json
from contextlib import nullcontext
from pathlib import Path

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.connectors.files.file_sink import FileSink
from streamlog.connectors.files.output_file import OutputChangedError
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.conftest import run_and_kill
from tests.connectors.files.sink_writes import crash, write


@pytest.fixture
def export(cluster, tmp_path: Path):
    """Send values, write the topic to a file, and return its content."""

    def export(name: str, *sent: bytes | None, **options) -> str:
        cluster.create_topic("t", exist_ok=True)
        with cluster.producer() as producer:
            producer.send_many("t", [(None, value) for value in sent])
        with connectors.Worker(cluster) as worker:
            worker.sink("file", connectors.file(tmp_path / name), "t", **options)
            worker.run(stop_at_end=True)
        return (tmp_path / name).read_bytes().decode()

    return export


def test_json_lines(export) -> None:
    written = export("a.jsonl", b'{"n":12345678901234567890123}', b"[1,\n2]", b"plain \xff text", b"", None)
    assert written == '{"n":12345678901234567890123}\n[1,2]\n"plain \\\\xff text"\n""\nnull\n'
    assert export("a.jsonl", b"7") == written + "7\n"


def test_spreadsheet_path_is_rejected() -> None:
    with pytest.raises(ConfigError, match="cannot be written"):
        connectors.file("report.xlsx")
    assert isinstance(connectors.file("report.xlsx", format="csv"), FileSink)


def test_csv_escapes_formulas(export) -> None:
    rows = [
        {"name": '=HYPERLINK("http://x")', "n": -5, "more": None},
        {"name": "@SUM(1)", "n": 1.5, "more": {"a": [1]}},
        {"more": True, "name": "-5"},
        {"name": 'a "b", c\nd', "n": "+1+1"},
    ]
    text = export("a.csv", *(json.dumps(row).encode() for row in rows))
    assert list(csv.reader(text.splitlines(keepends=True))) == [
        ["name", "n", "more"],
        ['\'=HYPERLINK("http://x")', "-5", ""],
        ["'@SUM(1)", "1.5", '{"a":[1]}'],
        ["-5", "", "true"],
        ['a "b", c\nd', "'+1+1", ""],
    ]


def test_csv_has_columns_once_there_are_fields(export) -> None:
    assert [export("a.csv", value) for value in (b"{}", b'{"a":1}', b"{}", b'{"a":2}')][
        -1
    ] == 'a\r\n1\r\n""\r\n2\r\n'


def test_csv_of_another_program_rejects_fields_without_a_column(export, cluster, tmp_path) -> None:
    (tmp_path / "a.csv").write_bytes(b"a\r\n")
    assert export("a.csv", b'{"a":1}') == "a\r\n1\r\n"
    with pytest.raises(ConnectorError, match="has no column 'b'; it has a"):
        export("a.csv", b'{"a":2}', b'{"a":3,"b":4}', b'{"a":5}')
    assert export("a.csv", errors_deadletterqueue_topic_name="letters") == "a\r\n1\r\n2\r\n5\r\n"
    assert [letter.value for letter in cluster.topic("letters")[0].read()] == [b'{"a":3,"b":4}']


def test_first_records_determine_the_columns(export) -> None:
    assert export("a.csv", b'{"a":1}', b'{"b":2}') == "a,b\r\n1,\r\n,2\r\n"


def test_deleted_file_is_written_from_the_beginning(export, tmp_path: Path) -> None:
    export("a.jsonl", b"1")
    (tmp_path / "a.jsonl").unlink()
    assert export("a.jsonl", b"2") == "1\n2\n"


def test_uncommitted_records_are_not_duplicated(export, tmp_path: Path) -> None:
    export("a.jsonl", b"1")
    with (tmp_path / "a.jsonl").open("a") as file:
        file.write("2\n3")  # an interrupted write
    assert export("a.jsonl", b"2", b"3") == "1\n2\n3\n"


def append(path: Path, content: bytes) -> None:
    with path.open("ab") as file:
        file.write(content)


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize("written", [b"", b"2", b"22\n3", b"22\n33\n", b"\0\0\n33\0"])
def test_interrupted_write_is_undone(tmp_path: Path, first: int, written: bytes) -> None:
    path = tmp_path / "a.jsonl"
    if first:
        write(path, 0, b"1")
    crash(path, first, b"22", b"33")
    path.write_bytes(b"1\n" * first + written)
    write(path, first, b"33", b"22")  # partitions may be read in another order
    assert path.read_bytes() == b"1\n" * first + b"33\n22\n"
    assert sorted(one.name for one in tmp_path.iterdir()) == ["a.jsonl", "a.jsonl.position"]


@pytest.mark.parametrize(
    "edited",
    [b"id\r\n1 (checked)\r\n2\r\n", b"id\r\n1\r\n2\r\n7\r\n", b"id\r\n1\r\n2\r\n7", b"id\r\n2", b"id\r\n\xe4\r\n2\r\n"],
)  # fmt: skip
def test_edited_file_is_appended_to(tmp_path: Path, edited: bytes, caplog) -> None:
    path = tmp_path / "a.csv"
    write(path, 0, b'{"id":1}', b'{"id":2}')
    path.write_bytes(edited)
    write(path, 2, b'{"id":3}')
    write(path, 3, b'{"id":4}')
    assert path.read_bytes() == edited.removesuffix(b"\n") + b"\n3\r\n4\r\n"
    assert caplog.text.count("a.csv was changed by another program") == 1


def test_existing_file_keeps_its_last_line(tmp_path: Path) -> None:
    path = tmp_path / "a.txt"
    path.write_bytes(b"notes")
    write(path, 0, b"1")
    assert path.read_bytes() == b"notes\n1\n"


def test_edit_after_a_crash_is_left_alone(tmp_path: Path) -> None:
    path = tmp_path / "a.txt"
    write(path, 0, b"1")
    crash(path, 1, b"2")
    append(path, b"note\n")
    with pytest.raises(OutputChangedError, match="changed after a write to it was interrupted"):
        write(path, 1, b"2")
    assert path.read_bytes() == b"1\n2\nnote\n"
    path.write_bytes(b"1\nnote\n")
    (tmp_path / "a.txt.position.pending").unlink()
    write(path, 1, b"2")
    assert path.read_bytes() == b"1\nnote\n2\n"


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (b"1\n", b"1\n2\n3\n4\n"),
        (b"1\n2", b"1\n2\n3\n4\n"),
        (b"1\n3\n2", b"1\n2\n3\n4\n"),
        (b"1\n2\n3\n4\n", b"1\n2\n3\n4\n"),
        (b"1 edited\n", b"1 edited\n2\n3\n4\n"),
        (b"1\nnote\n", None),
    ],
)
def test_position_of_an_earlier_release(tmp_path: Path, content: bytes, expected: bytes | None) -> None:
    path = tmp_path / "a.txt"
    path.write_bytes(content)
    (tmp_path / "a.txt.position").write_text('{"size":2,"positions":{"t":1}}')
    with pytest.raises(OutputChangedError, match="truncate -s 2") if expected is None else nullcontext():
        write(path, 1, b"2", b"3")
        write(path, 3, b"4")
    assert path.read_bytes() == (expected or content)


@pytest.mark.parametrize(
    "content", ["id\n".encode("utf-16"), gzip.compress(b"id\n", mtime=0)], ids=["utf-16", "gzip"]
)
def test_file_in_another_encoding_is_not_appended_to(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "a.csv"
    path.write_bytes(content)
    with pytest.raises(OutputChangedError, match="save it as plain UTF-8"):
        write(path, 0, b'{"id":1}')
    assert path.read_bytes() == content


def test_foreign_position_file_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "a.txt.position").write_text("north")
    with pytest.raises(OutputChangedError, match="is not a position file"):
        write(tmp_path / "a.txt", 0, b"1")
    assert (tmp_path / "a.txt.position").read_text() == "north"


def test_two_sinks_share_a_file(tmp_path: Path) -> None:
    sinks = {name: connectors.file(tmp_path / "a.txt") for name in "ab"}
    for offset, name in enumerate("abab"):
        sinks[name].write([Record(value=name.encode())], {name: offset})
    assert (tmp_path / "a.txt").read_text() == "a\nb\na\nb\n"
    assert sinks["a"].positions() == {"a": 2, "b": 3}


def test_unknown_format_is_rejected() -> None:
    with pytest.raises(ConfigError, match="allowed: 'jsonl', 'csv'"):
        connectors.file("x", format="xml")


@pytest.mark.parametrize(("name", "decompress"), [("out.jsonl", bytes), ("out.jsonl.gz", gzip.decompress)])
def test_repeated_kills_cause_no_loss_or_duplicates(tmp_path: Path, name: str, decompress) -> None:
    with streamlog.open(tmp_path / "data") as cluster:
        cluster.create_topic("t", partitions=3)
        with cluster.producer() as producer:
            producer.send_many("t", [(b"%d" % number, b"%d" % number) for number in range(5_000)])
    path = tmp_path / name
    sizes = [0]

    def may_kill(count: int) -> bool:
        size = path.stat().st_size if path.exists() else 0
        if len(sizes) == count + 1:
            sizes.append(size)
        return size > sizes[count + 1] + 1000

    run_and_kill("export", tmp_path / "data", path, kills=4, may_kill=may_kill)
    assert sorted(map(int, decompress(path.read_bytes()).split())) == list(range(5_000))
