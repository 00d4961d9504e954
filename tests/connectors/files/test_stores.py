"""Directory stores, and the endpoints of buckets."""

from pathlib import Path

import pytest

from streamlog.connectors.files.stores import Folder, _with_endpoint


def test_directory_store(tmp_path: Path) -> None:
    store = Folder(str(tmp_path / "made"))
    assert (store.get("a/b"), store.names("a")) == (None, [])
    store.delete("a/b")
    store.put("a/b", b"1")
    store.put("a/b", b"2")
    (tmp_path / "made" / "a" / ".c.new").write_bytes(b"left by a killed process")
    assert (store.get("a/b"), store.names("a")) == (b"2", ["a/b"])
    for name in ("a/b", "a/c"):
        store.delete(name)
    assert list((tmp_path / "made" / "a").iterdir()) == []


@pytest.mark.parametrize(
    ("url", "endpoint", "opened"),
    [
        ("s3://b/x", "", "s3://b/x"),
        ("s3://b/x", "http://127.0.0.1:9000/", "s3://b/x?scheme=http&endpoint_override=127.0.0.1%3A9000"),
        ("s3://b/x?region=r", "minio", "s3://b/x?region=r&scheme=https&endpoint_override=minio"),
        ("s3://b/x?endpoint_override=other", "http://minio", "s3://b/x?endpoint_override=other"),
    ],
)
def test_endpoint_comes_from_the_environment(
    url: str, endpoint: str, opened: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("AWS_ENDPOINT_URL_S3", raising=False)
    monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
    assert _with_endpoint(url) == opened
