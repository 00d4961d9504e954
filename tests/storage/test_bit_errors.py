"""One flipped bit, in each region of each file, leaves all acknowledged records readable or is reported."""

import os
import random
import re
import shutil
from collections import defaultdict
from contextlib import suppress

import pytest
from google_crc32c import value as crc32c

import streamlog
from streamlog.cluster.readonly.verification import verify_directory
from streamlog.errors import StreamlogError
from streamlog.storage import journal_format as layout
from streamlog.storage import pages
from streamlog.storage.bit_errors import corrected
from tests.storage.crashed import VALUES, contents, crashed, flip, values_in


def test_every_bit_is_corrected_and_no_pair():
    data = random.Random(1).randbytes(70)
    for bit in range(len(data) * 8):
        once = (int.from_bytes(data, "big") ^ 1 << bit).to_bytes(len(data), "big")
        assert corrected(once, crc32c(data)) == data
        assert corrected(once, crc32c(data) ^ 1) is None
    assert corrected(data, crc32c(data) ^ 1 << 31) == data


def frame_regions(name, data, start):
    size = layout.FRAME.unpack_from(data, start)[0]
    yield f"{name} size", range(start, start + 4)
    yield f"{name} crc", range(start + 4, start + 8)
    yield f"{name} first fields", range(start + 8, start + min(18, 8 + size))
    yield f"{name} body", range(start + 8, start + 8 + size)


def journal_regions(file):
    data = file.read_bytes()
    entries = [layout.RING_START]
    while size := layout.FRAME.unpack_from(data, entries[-1])[0]:
        entries.append(entries[-1] + 8 + size)
    frames = {"header": layout.HEADER_START, "slot 0": layout.slot_of(0), "slot 1": layout.slot_of(1)}
    frames |= {"first entry": entries[0], "middle entry": entries[30], "last entry": entries[-2]}
    for name, start in frames.items():
        yield from (
            frame_regions(name, data, start)
            if any(data[start : start + 8])
            else [(name, range(start, start + 8))]
        )
    yield "pending commit", range(8)
    yield "after the last entry", range(entries[-1], entries[-1] + 20)


@pytest.mark.parametrize(("sync", "has_lost_cache"), [("full", True), ("normal", False)])
def test_flipped_bit_in_the_journal_loses_nothing(tmp_path, sync, has_lost_cache):
    original, generator = crashed(tmp_path, sync=sync, has_lost_cache=has_lost_cache), random.Random(2)
    regions = [("JOURNAL", *region) for region in journal_regions(original / "JOURNAL")]
    regions += [
        ("metadata/UNCLOSED", *region)
        for region in frame_regions("", (original / "metadata/UNCLOSED").read_bytes(), 0)
    ]
    for number, (file, name, positions) in enumerate(regions):
        path = shutil.copytree(original, tmp_path / str(number))
        flip(path / file, generator.choice(positions), generator.randrange(8))
        before = contents(path)
        assert values_in(path, mode="r") == VALUES, name
        if " entry " in name:
            assert "a bit has flipped" in str(verify_directory(path).problems[0])
        assert contents(path) == before
        assert values_in(path) == VALUES, name


def store_regions(file):
    """Return the positions of each kind of field in a data file's latest snapshot."""
    data, regions = file.read_bytes(), defaultdict(list)
    with open(file, "rb") as opened:
        meta = layout.newest_meta(opened.fileno())
    size, tree = layout.page_bytes_of(meta), layout.META.unpack(meta)[pages.MAIN_TREE]
    for start in (0, size):
        regions["meta page"] += range(start, start + layout.PAGE_HEADER_BYTES + layout.META.size)

    def walk(number, height):
        start, kind = number * size, "branch" if height > 1 else "leaf"
        page = data[start : start + size]
        regions[f"{kind} header"] += range(start, start + 16)
        for index, position in enumerate(pages._node_positions(page)):
            value_bytes, is_large, key_bytes = pages._NODE.unpack_from(page, position)
            key = start + position + 8
            regions[f"{kind} pointer"] += [start + 16 + 2 * index, start + 17 + 2 * index]
            regions[f"{kind} node"] += range(key - 8, key)
            regions[f"{kind} key"] += range(key, key + key_bytes)
            if height == 1:
                value = range(key + key_bytes, key + key_bytes + (8 if is_large else value_bytes))
                is_log_checkpoint = data[key + 4 : key + 12] == (2**63).to_bytes(8, "big")
                # A log start offset that has moved forward looks like records that were deleted.
                regions["large value" if is_large else "checkpoint" if data[key + 4] else "batch"] += (
                    [*value[:5], *value[13:]] if is_log_checkpoint else value
                )
        for child in pages.child_pages(page) if height > 1 else ():
            walk(child, height - 1)

    walk(tree[-1], tree[0])
    return regions


@pytest.mark.parametrize("is_closed", [True, False])
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.storm) for seed in range(2, 12))])
def test_flipped_bit_in_another_file_is_harmless_or_reported(tmp_path, is_closed, seed):
    """LMDB's pages have no checksums, so only `verify` is certain to notice damage to them."""
    original, generator = crashed(tmp_path), random.Random(seed)
    original = tmp_path / "live" if is_closed else original
    regions = [
        (name, "all", range(min(64, os.path.getsize(original / name))))
        for name in ("FORMAT", "LOCK", "broker-0/lock.mdb")
    ]
    for name in ("broker-0/data.mdb", "metadata/data.mdb"):
        regions += [(name, *region) for region in store_regions(original / name).items()]
    for number, (file, name, positions) in enumerate(regions):
        path = shutil.copytree(original, tmp_path / str(number))
        flip(path / file, generator.choice(positions), generator.randrange(8))
        try:
            assert verify_directory(path).problems or values_in(path) == VALUES, (file, name)
        except StreamlogError as error:
            assert str(path) in str(error)


def test_flipped_bit_in_an_old_record_costs_only_its_batch_after_a_kill(tmp_path, caplog):
    with streamlog.open(tmp_path / "live") as cluster, cluster.producer() as producer:
        cluster.create_topic("old")
        producer.send("old", b"old record")
    path = crashed(tmp_path)
    file = path / "broker-0/data.mdb"
    file.write_bytes(file.read_bytes().replace(b"old record", b"old secord"))
    assert values_in(path) == VALUES
    with streamlog.open(path, mode="r") as reader:
        reader.backup(tmp_path / "copy")
    assert "has 1 corrupt batch, and so has its copy" in caplog.text


@pytest.mark.parametrize(("position", "bit"), [(7, 1), (23, 0), (23, 2)])
def test_flipped_bit_in_the_index_of_aborted_transactions_is_reported(tmp_path, position, bit):
    with streamlog.open(tmp_path / "live") as cluster, cluster.producer(transactional_id="x") as producer:
        cluster.create_topic("t")
        for value in (b"first", b"second", b"aborted", b"last"):
            with suppress(KeyError), producer.transaction():
                producer.send("t", value).result()
                if value == b"aborted":
                    raise KeyError
        cluster.backup(tmp_path / "copy")
    file = tmp_path / "copy/broker-0/data.mdb"
    assert verify_directory(tmp_path / "copy").is_sound
    entry = re.search(rb"\xc0\0{6}\x05.{8}\0{7}\x04", file.read_bytes(), re.S)
    flip(file, entry.start() + position, bit)
    assert "aborted" in str(verify_directory(tmp_path / "copy").problems[0])
