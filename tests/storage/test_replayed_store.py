"""A reader sees what recovery would leave, and changes nothing."""

import random
import subprocess
import sys
from contextlib import closing

import pytest

import streamlog
from streamlog.cli import main
from streamlog.errors import StorageError
from streamlog.storage.env import Environment
from streamlog.storage.journal_inspection import read_newest_meta
from streamlog.storage.replayed_store import ReplayedStore
from tests.storage.crashed import VALUES, contents, crashed, values_in


@pytest.mark.parametrize("has_lost_cache", [False, True])
@pytest.mark.parametrize("brokers", [1, 3])
def test_looking_leaves_a_crashed_directory_as_it_was(tmp_path, brokers, has_lost_cache, capsys):
    path = crashed(tmp_path, brokers=brokers, has_lost_cache=has_lost_cache)
    before = contents(path)
    assert values_in(path, mode="r") == VALUES
    for command in (
        ["verify"],
        ["dump", "t"],
        ["backup", str(tmp_path / "copy")],
        ["sql", "SELECT COUNT(*) FROM t"],
    ):
        assert main([*command, "--dir", str(path)]) == 0, capsys.readouterr().err
    assert contents(path) == before
    assert values_in(tmp_path / "copy") == VALUES


OWNER = """
import sys, streamlog
with streamlog.open(sys.argv[1]) as cluster, cluster.producer() as producer:
    for _ in range(20):
        producer.send("t", b"later", partition=0).result()
"""


def test_reader_continues_after_an_owner_has_recovered_the_directory(tmp_path):
    path = crashed(tmp_path, has_lost_cache=True)
    with streamlog.open(path, mode="r") as reader, reader.consumer(max_poll_records=5) as consumer:
        consumer.assign([("t", 0)])
        consumer.seek_to_beginning()
        values = [record.value for record in consumer.poll()]
        subprocess.run([sys.executable, "-c", OWNER, path], check=True)
        while len(values) < 50:
            values += [record.value for record in consumer.poll()]
    assert values == VALUES[::2] + [b"later"] * 20


def test_reader_raises_if_the_files_were_replaced(tmp_path):
    path = crashed(tmp_path)
    with streamlog.open(path, mode="r") as reader:
        (path / "broker-0/data.mdb").unlink()
        with pytest.raises(StorageError, match="replaced or deleted"):
            reader.topic("t")[0].read()


def write(store, changes):
    transaction = store.write()
    for key, value in changes.items():
        transaction.delete(key) if value is None else transaction.put(key, value)
    transaction.commit()


@pytest.mark.parametrize("stored", [0, 5, 3_000])
def test_cursor_agrees_with_lmdb(tmp_path, stored):
    generator = random.Random(stored)

    def key():
        return b"%04d" % generator.randrange(4_000)

    def value():
        return generator.randbytes(generator.choice([0, 300, 300, 300, 9_000]))

    changes = {key(): generator.choice([None, value()]) for _ in range(200)}
    changes |= {
        b"%04d" % number: None for number in (*range(100), *range(1_000, 1_300), *range(3_900, 4_000))
    }
    with closing(Environment.open(tmp_path / "a")) as old, closing(Environment.open(tmp_path / "b")) as new:
        entries = {key(): value() for _ in range(stored)}
        write(old, entries), write(new, entries), write(new, changes)
        file = str(tmp_path / "a/data.mdb")
        replayed = ReplayedStore(file, read_newest_meta(file), changes, 1)
        with new.snapshot() as snapshot:
            assert list(replayed.cursor()) == list(snapshot.cursor())
            for _ in range(300):
                cursors = replayed.cursor(), snapshot.cursor()
                start = generator.choice(
                    [("set_range", key()), ("set_key", key()), ("first",), ("last",), ("prev",)]
                )
                for name, *arguments in [start, *[(generator.choice(["next", "prev"]),)] * 20]:
                    actual, expected = (
                        (getattr(cursor, name)(*arguments), cursor.item()) for cursor in cursors
                    )
                    assert actual == expected
                    if not actual[0]:
                        break
        replayed.release()
