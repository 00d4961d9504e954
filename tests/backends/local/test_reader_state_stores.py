"""State stores opened through a read-only cluster."""

from pathlib import Path

import streamlog


def test_closing_a_reader_closes_its_state_stores(tmp_path: Path) -> None:
    streamlog.open(tmp_path / "data", sync="off").close()
    with streamlog.open(tmp_path / "data", mode="r") as reader:
        store = reader.state_store("s", directory=tmp_path / "state")
        store.write([(b"key", b"value")])
    with (
        streamlog.open(tmp_path / "data", mode="r") as reader,
        reader.state_store("s", directory=tmp_path / "state") as reopened,
    ):
        assert reopened.get(b"key") == b"value"
