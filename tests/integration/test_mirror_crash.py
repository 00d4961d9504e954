"""A mirror copies each record once and in order despite repeated SIGKILL."""

from pathlib import Path

import pytest

import streamlog
from tests.integration.mirrored import contents, fill, killed_again_and_again

pytestmark = [pytest.mark.integration, pytest.mark.storm]
again_and_again = pytest.mark.parametrize("kills", [2, pytest.param(12, marks=pytest.mark.long)])


@again_and_again
def test_mirror_into_a_kafka_cluster_survives_kills(tmp_path: Path, kills: int) -> None:
    """A listener replaces Kafka here. tests/integration/kafka/test_mirror.py uses a real broker."""
    pytest.importorskip("confluent_kafka")
    with streamlog.open(tmp_path / "source", sync="off") as source:
        fill(source, "orders", 6_000)
        with streamlog.open(":memory:", sync="off") as target, target.listen() as listener:
            url = f"kafka://{listener.bootstrap_servers}"
            struck = killed_again_and_again(str(tmp_path / "source"), url, target, "orders", 6_000, kills)
            assert contents(target, "orders") == contents(source, "orders")
    assert struck >= kills // 2, "too fast to be killed: copy more"


@again_and_again
def test_mirror_into_a_directory_survives_kills(tmp_path: Path, kills: int) -> None:
    with streamlog.open(tmp_path / "source", sync="off") as source:
        fill(source, "orders", 6_000)
        target = tmp_path / "target"
        streamlog.open(target).close()
        with streamlog.open(target, mode="r") as watched:
            struck = killed_again_and_again(
                str(tmp_path / "source"), str(target), watched, "orders", 6_000, kills
            )
            assert contents(watched, "orders") == contents(source, "orders")
    assert struck >= kills // 2, "too fast to be killed: copy more"
