"""An application that is given a path joins a shared directory, and otherwise opens it exclusively."""

import subprocess
import sys

import pytest

import streamlog
from streamlog import Streams
from streamlog.errors import ClusterLockedError

READER = """
import sys
from streamlog import Streams

app = Streams(sys.argv[1], "shop")
app.stream("orders", key="str").group_by_key().count("n")
print(app.store("n")["ann"])
"""


def read_store(path):
    return subprocess.run(
        [sys.executable, "-c", READER, str(path)], capture_output=True, text=True, timeout=120
    )


def test_program_can_be_imported_while_its_directory_is_shared(tmp_path):
    with streamlog.open(tmp_path, shared=True) as cluster:
        cluster.create_topic("orders", partitions=2)
        with cluster.producer() as producer:
            producer.send_many("orders", [(b"ann", b"tea"), (b"ann", b"jam")])
        app = Streams(tmp_path, "shop")
        with app.cluster:
            app.stream("orders", key="str").group_by_key().count("n")
            app.run(stop_at_end=True)
            assert read_store(tmp_path).stdout.strip() == "2"


@pytest.mark.exclusive("a guest's directory is always shared")
def test_unused_directory_is_opened_exclusively(tmp_path):
    with Streams(tmp_path, "shop").cluster:
        assert "ClusterLockedError" in read_store(tmp_path).stderr
        with pytest.raises(ClusterLockedError):
            streamlog.open(tmp_path, shared=True)
