"""Opening a store while another process writes to it."""

from unittest import mock

import lmdb

import streamlog


def test_reader_opens_a_store_that_grows_during_the_call(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("t").write(b"a")
    errors = [lmdb.MapResizedError("mdb_txn_begin: MDB_MAP_RESIZED")]
    open_environment = lmdb.Environment

    def open_after_growth(path, **options):
        if errors and options.get("readonly") and "max_readers" in options:
            raise errors.pop()
        return open_environment(path, **options)

    with (
        mock.patch.object(lmdb, "Environment", open_after_growth),
        streamlog.open(tmp_path, mode="r") as reader,
    ):
        assert [record.value for record in reader.topic("t").read()] == [b"a"]
    assert not errors
