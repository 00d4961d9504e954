"""Outputs have the format and compression that their names suggest."""

import bz2
import gzip
import io
import json
import lzma

import pytest
import zstandard

from streamlog import Record, connectors
from streamlog.connectors.files import file_sink
from streamlog.connectors.files.output_file import OutputChangedError
from streamlog.connectors.files.stores import Folder
from streamlog.errors import ConfigError, DamagedFileError
from tests.connectors.files.sink_writes import crash, write
from tests.laws.logs import LAYOUTS, records_of

ROWS = [b'{"n":1,"s":"=1"}', b'{"n":2,"s":"a\\tb"}', b'{"n":3,"s":null}']
TSV = b'n\ts\n1\t\'=1\n2\t"a\tb"\n3\t\n'
CSV = b'n,s\r\n1,\'=1\r\n2,"a\tb"\r\n3,\r\n'
LINES = b"\n".join(ROWS) + b"\n"


@pytest.mark.parametrize(
    ("name", "decompress", "expected"),
    [
        ("a.tsv", bytes, TSV),
        ("A.CSV.GZ", gzip.decompress, CSV),
        ("a.jsonl.gz", gzip.decompress, LINES),
        ("a.tsv.bz2", bz2.decompress, TSV),
        ("a.log.xz", lzma.decompress, LINES),
        ("a.csv.zst", lambda content: zstandard.open(io.BytesIO(content)).read(), CSV),
    ],
)
def test_format_follows_the_name_across_crashes(tmp_path, caplog, name, decompress, expected) -> None:
    path = tmp_path / name
    for offset, row in enumerate(ROWS):
        crash(path, offset, *ROWS[offset:])
        path.write_bytes(path.read_bytes()[: offset - 2 or None])
        write(path, offset, row)
    assert decompress(path.read_bytes()) == expected
    assert not caplog.text


@pytest.mark.parametrize("name", ["a.tsv", "a.csv.gz"])
def test_file_of_an_earlier_release_continues_only_in_its_named_format(tmp_path, name) -> None:
    path = tmp_path / name
    path.write_bytes(ROWS[0] + b"\n")
    (tmp_path / f"{name}.position").write_text(json.dumps({"size": len(ROWS[0]) + 1, "positions": {"t": 1}}))
    with pytest.raises(OutputChangedError, match="new name, or pass format='jsonl'"):
        connectors.file(path).prepare("c", iter)
    for offset in (1, 2):
        (sink := connectors.file(path, "jsonl")).prepare("c", iter)
        sink.write([Record(value=ROWS[offset])], {"t": offset + 1})
    assert path.read_bytes() == LINES
    path.unlink()
    write(path, 0, *ROWS)
    assert path.read_bytes() == TSV or gzip.decompress(path.read_bytes()) == CSV


def test_existing_compressed_file(tmp_path) -> None:
    path, content = tmp_path / "a.csv.gz", gzip.compress(b"s,n\r\nx,0")
    for other, error in (
        (b"n\n", OutputChangedError),
        (bz2.compress(b"n\n"), OutputChangedError),
        (content[:-3], DamagedFileError),
    ):
        path.write_bytes(other)
        with pytest.raises(error):
            write(path, 0, ROWS[2])
        assert path.read_bytes() == other
    path.write_bytes(content)
    write(path, 0, ROWS[2])
    assert gzip.decompress(path.read_bytes()) == b"s,n\r\nx,0\n,3\r\n"


@pytest.mark.parametrize("suffix", [".tsv.gz", ".jsonl", ".parquet"])
def test_bucket_keeps_one_format(tmp_path, monkeypatch, suffix) -> None:
    pytest.importorskip("pyarrow")
    monkeypatch.setattr(file_sink, "store_at", lambda _: Folder(str(tmp_path)))
    first = connectors.parquet(tmp_path) if suffix == ".parquet" else connectors.file(f"s3://b/a{suffix}")
    named = "jsonl" if suffix == ".jsonl" else None
    for offset, sink in enumerate([first, *(connectors.file("s3://b/a.tsv.gz", named) for _ in range(2))]):
        if offset and suffix != ".tsv.gz":
            with pytest.raises(OutputChangedError, match="new name"):
                connectors.file("s3://b/a.tsv.gz").positions()
            sink = sink if named else connectors.parquet(tmp_path)
        sink.positions()
        sink.write([Record(topic="t", partition=0, offset=offset, value=ROWS[2])], {"c t-0 id": offset + 1})
    paths = list(tmp_path.glob("t-0-*"))
    assert ["".join(path.suffixes) for path in paths] == [suffix] * 3
    assert suffix != ".tsv.gz" or gzip.decompress(paths[0].read_bytes()) == b"n\ts\n3\t\n"


@pytest.mark.parametrize(("options", "mark"), [({}, "'"), ({"escape_formulas": False}, "")])
def test_formulas_are_escaped_unless_that_is_turned_off(tmp_path, options, mark: str) -> None:
    sink = connectors.file(tmp_path / "t.csv", **options)
    for offset in (1, 2):
        sink.write([Record(value=b'{"@phone":"+49 30 1"}')], {"t": offset})
    assert (tmp_path / "t.csv").read_text().splitlines() == [f"{mark}@phone", *[f"{mark}+49 30 1"] * 2]


@pytest.mark.parametrize("name", ["a.zip", "a.AVRO", "a.tar.gz"])
def test_name_of_another_format_needs_the_format(tmp_path, name) -> None:
    with pytest.raises(ConfigError, match="pass format="):
        connectors.file(tmp_path / name)
    connectors.file(tmp_path / name, "jsonl")


def test_csv_files_in_a_bucket_have_the_columns_of_a_later_log_layout(cluster, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(file_sink, "store_at", lambda _: Folder(str(tmp_path)))
    cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        for partition, (layout, count) in enumerate([("python", 1_100), ("access", 3)]):
            for key, line, headers in records_of(layout, LAYOUTS[layout], count):
                producer.send("t", line, key, headers=headers, partition=partition)
    with connectors.Worker(cluster) as worker:
        worker.sink("export", connectors.file("s3://b/a.csv"), "t", parse_logs=True)
        worker.run(stop_at_end=True)
    headers = [set(path.read_text().splitlines()[0].split(",")) for path in tmp_path.glob("t-*")]
    assert len(headers) == 2 and all(names >= {"level", "status"} for names in headers)
