"""A URL that an API does not support is an error, and never becomes a local path."""

from pathlib import Path

import pytest

import streamlog
from streamlog import connectors, dbapi
from streamlog.connectors.mirror.mirror_run import open_target
from streamlog.connectors.settings import endpoints
from streamlog.errors import ConfigError, StreamlogError
from streamlog.maintenance.restore import restore

URLS = ["s3a://key:geheim@bucket/a", "S3://bucket/a", "gs://bucket/a.csv", "file:///a", "s3+x://bucket/a"]


@pytest.fixture(autouse=True)
def creates_no_files(tmp_path, monkeypatch):
    (folder := tmp_path / "current").mkdir()
    monkeypatch.chdir(folder)
    yield
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize("url", [*URLS, "hdfs:/a", Path("s3://bucket/a")], ids=str)
def test_paths_are_not_urls(cluster, url) -> None:
    functions = connectors.parquet, connectors.file, connectors.files, cluster.backup, streamlog.open
    for function in (*functions, lambda path: restore("copy", path), lambda copy: restore(copy, "data")):
        with pytest.raises(ConfigError, match="URL") as caught:
            function(url)
        assert "geheim" not in str(caught.value)


@pytest.mark.parametrize("url", URLS)
def test_other_apis_reject_unknown_schemes(cluster, url) -> None:
    cluster.create_topic("lines")
    with connectors.Worker(cluster) as worker:
        for function in (
            *(connectors.search, connectors.webhook, connectors.http, connectors.sql, connectors.mirror),
            streamlog.connect,
            lambda url: streamlog.open(url, mode="r"),
            lambda url: streamlog.Streams(url, "shop"),
            lambda url: open_target(url, dry_run=True),
            lambda url: endpoints.add(worker, "out", "lines", url, {}),
            lambda url: endpoints.add(worker, "in", url, "lines", {}),
        ):
            with pytest.raises(ConfigError):
                function(url)
    with pytest.raises((StreamlogError, dbapi.Error)):
        dbapi.connect(url)


def test_local_paths_may_contain_colons() -> None:
    for path in ("./s3:/a", "12:30/a", "a:b.jsonl", "c:/a"):
        connectors.file(path)
