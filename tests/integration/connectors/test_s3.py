"""Sinks that write to a real S3-compatible server."""

import json
from collections.abc import Iterator

import pytest

import streamlog
from streamlog import connectors
from streamlog.cli import main
from streamlog.errors import ConnectorError
from tests.connectors.conftest import run_and_kill
from tests.integration.connectors import seaweedfs

pytest.importorskip("pyarrow")
import pyarrow.dataset
from pyarrow import fs


@pytest.fixture(scope="module")
def bucket() -> Iterator[str]:
    yield from seaweedfs.served()


def below(bucket: str, name: str) -> str:
    return bucket.replace("@lake", f"@lake/{name}")


def filled(cluster, count: int) -> None:
    cluster.create_topic("t", partitions=2, exist_ok=True)
    with cluster.producer() as producer:
        producer.send_many(
            "t", [(b"%d" % number, b'{"n": %d, "f": %d}' % (number, number % 2)) for number in range(count)]
        )


def test_repeated_kills_cause_no_loss_or_duplicates(bucket: str, tmp_path) -> None:
    with streamlog.open(tmp_path / "data") as cluster:
        filled(cluster, 2_000)
    place = below(bucket, "orders")
    client, base = fs.FileSystem.from_uri(place)
    counts = [0]

    def may_kill(count: int) -> bool:
        found = client.get_file_info(fs.FileSelector(base, recursive=True, allow_not_found=True))
        files = sum(one.path.endswith(".parquet") for one in found)
        if len(counts) == count + 1:
            counts.append(files)
        return files > counts[count + 1]

    run_and_kill("lake", tmp_path / "data", place, kills=3, may_kill=may_kill)
    table = pyarrow.dataset.dataset(base, filesystem=client, partitioning="hive").to_table()
    assert sorted(table["n"].to_pylist()) == list(range(2_000))


@pytest.mark.parametrize("format", ["jsonl", "csv"])
def test_text_files(bucket: str, tmp_path, format: str) -> None:
    place = below(bucket, format)
    with streamlog.open(tmp_path / "data") as cluster:
        for _ in range(2):
            filled(cluster, 10)
            with connectors.Worker(cluster) as worker:
                worker.sink("lake", connectors.file(place, format=format), "t")
                worker.run(stop_at_end=True)
    client, base = fs.FileSystem.from_uri(place)
    found = [one for one in client.get_file_info(fs.FileSelector(base)) if one.is_file]
    assert len(found) == 4
    contents = [client.open_input_stream(one.path).read().decode().splitlines() for one in found]
    if format == "csv":
        assert {content[0] for content in contents} == {"n,f"}
        numbers = [int(line.split(",")[0]) for content in contents for line in content[1:]]
    else:
        numbers = [json.loads(line)["n"] for content in contents for line in content]
    assert sorted(numbers) == sorted([*range(10), *range(10)])


def test_command_line_uses_credentials_from_the_environment(
    bucket: str, tmp_path, monkeypatch, capsys
) -> None:
    monkeypatch.chdir(tmp_path)
    endpoint = bucket.rpartition("=")[2]
    for name, value in {
        "AWS_ACCESS_KEY_ID": seaweedfs.KEY,
        "AWS_SECRET_ACCESS_KEY": seaweedfs.SECRET,
        "AWS_ENDPOINT_URL": f"http://{endpoint}",
        "AWS_EC2_METADATA_DISABLED": "true",
    }.items():
        monkeypatch.setenv(name, value)
    with streamlog.open(tmp_path / "streamlog-data") as cluster:
        filled(cluster, 10)
    assert main(["connect", "t", "s3://lake/cli"]) == 0
    assert capsys.readouterr().out == "copied 10 records from t to s3://lake/cli\n"
    client, base = fs.FileSystem.from_uri(below(bucket, "cli"))
    assert pyarrow.dataset.dataset(base, filesystem=client).count_rows() == 10


@pytest.mark.parametrize("replaced", [seaweedfs.SECRET, seaweedfs.KEY + ":"])
@pytest.mark.parametrize("sink", [connectors.parquet, connectors.file])
def test_wrong_credentials_fail_without_retries(bucket: str, tmp_path, replaced: str, sink) -> None:
    with streamlog.open(tmp_path / "data") as cluster, connectors.Worker(cluster) as worker:
        filled(cluster, 1)
        url = below(bucket, "x.jsonl").replace(replaced, f"verkehrt{replaced}")
        worker.sink("lake", sink(url), "t", errors_retry_timeout=60_000)
        with pytest.raises(ConnectorError, match="check the credentials") as failure:
            worker.run(stop_at_end=True)
        assert "verkehrt" not in str(failure.value)
