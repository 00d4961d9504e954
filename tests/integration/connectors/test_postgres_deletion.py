"""`connect reset` and `connect delete` drop the replication slot."""

import pytest

import streamlog
from streamlog.cli import main
from tests.connectors.postgres import PASSWORD
from tests.integration.connectors.postgres_database import copy, server, tables

__all__ = ["server", "tables"]


@pytest.mark.parametrize("verb", ["reset", "delete"])
def test_slot_is_dropped(tables, tmp_path, capsys, monkeypatch, verb):
    tables.run("CREATE TABLE people (id INT PRIMARY KEY)", "INSERT INTO people VALUES (1)")
    with streamlog.open(tmp_path) as cluster:
        copy(cluster, tables.url, "people")
        if verb == "delete":
            cluster.delete_topic("t")
        [status] = cluster.connectors.status()
    command = ["connect", verb, "from-t", "--dir", str(tmp_path)]
    assert main(command) == 1 and "--url" in capsys.readouterr().err
    assert (status.details["slot"],) in tables.replication_objects()
    if verb == "delete":
        monkeypatch.setenv("PGPASSWORD", PASSWORD)
    assert main(command if verb == "delete" else [*command, "--url", tables.url]) == 0
    assert tables.replication_objects() == []
    with streamlog.open(tmp_path) as cluster:
        assert len(copy(cluster, tables.url, "people")) == 1
