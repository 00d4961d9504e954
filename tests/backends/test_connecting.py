"""Tests for the URLs that `streamlog.connect` accepts."""

import sys
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import ConfigError, UnsupportedOperationError


def test_memory() -> None:
    with streamlog.connect(":memory:") as cluster:
        assert cluster.topics == []


@pytest.mark.parametrize("form", ["{}", "streamlog://{}"])
def test_a_directory(tmp_path: Path, form: str) -> None:
    with streamlog.connect(form.format(tmp_path / "data"), sync="off") as cluster:
        assert cluster.path == tmp_path / "data"
        with streamlog.open(tmp_path / "data", sync="off") as same:
            cluster.create_topic("t")
            assert same.topics == ["t"]


def test_kafka_url_without_the_extra_shows_the_install_command(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in [name for name in sys.modules if name.startswith("streamlog.backends.kafka.")]:
        monkeypatch.delitem(sys.modules, module)
    monkeypatch.setitem(sys.modules, "confluent_kafka", None)
    with pytest.raises(UnsupportedOperationError, match=r"pip install 'streamlog-embedded\[kafka\]'"):
        streamlog.connect("kafka://host:9092")


@pytest.mark.parametrize("wrong", ["redis://host", "http://host/data", "kafka:/host:9092", "kafka:host"])
def test_unknown_schemes_are_rejected(wrong: str) -> None:
    with pytest.raises(ConfigError, match="kafka://host:port") as caught:
        streamlog.connect(wrong)
    assert caught.value.value == wrong
    assert not Path(wrong.split(":")[0] + ":").exists()


def test_non_string_url_is_rejected() -> None:
    with pytest.raises(ConfigError):
        streamlog.connect(7)  # type: ignore[arg-type]


@pytest.mark.parametrize("address", ["localhost:9092", "broker-1.example.com:9092"])
def test_host_and_port_are_not_treated_as_a_directory(
    address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError, match=f"did you mean 'kafka://{address}'") as caught:
        streamlog.connect(address)
    assert caught.value.suggestion == f"kafka://{address}" and not list(tmp_path.iterdir())
    with streamlog.connect(f"./{address}") as cluster, streamlog.connect(":memory:7") as named:
        assert cluster.path.name == address and named.topics == []
