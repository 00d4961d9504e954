"""Tests that workers can open a directory that its owner serves, and keep their state in it."""

from __future__ import annotations

from pathlib import Path

import pytest

import streamlog
from streamlog import Streams
from streamlog.backends.remote import served
from streamlog.errors import ConfigError
from streamlog.streams.tasks import checkpoint


def test_a_worker_keeps_its_state_in_the_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 10)
    directory = tmp_path / "data"
    with streamlog.open(directory) as owner, owner.listen() as listener:
        owner.create_topic("in")
        owner.producer().send_many("in", [(b"%d" % number, b"x") for number in range(50)]).result()
        [(name, value)] = served({str(directory): listener.bootstrap_servers}).items()
        monkeypatch.setenv(name, value)
        with streamlog.open(directory) as cluster:
            assert cluster is not owner
            app = Streams(cluster, "app")
            app.stream("in", key="str").group_by_key().count("n")
            app.run(stop_at_end=True)
        with owner.state_store("app") as kept:
            assert len(list(kept.items())) > 1
        with (
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as cluster,
            pytest.raises(ConfigError, match="cannot hold state stores"),
        ):
            cluster.state_store("app")
