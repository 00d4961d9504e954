"""`streamlog.storage.keys`, and checks that docs/internals/storage-format.md matches the code."""

import re
from pathlib import Path
from struct import calcsize

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.format import batch_columnar
from streamlog.format.batch_header import HEADER_BYTES, HEADER_LAYOUT
from streamlog.storage import keys
from streamlog.storage.key_slots import KeyForm
from streamlog.storage.keys import (
    BATCH_START,
    CHECKPOINT_BASE,
    OFFSET_MAX,
    CheckpointKind,
    checkpoint_key,
    pack_key,
    unpack_key,
)

DOCUMENT = Path(__file__).resolve().parents[2] / "docs" / "internals" / "storage-format.md"
TYPES = {"q": "i64", "Q": "u64", "i": "i32", "I": "u32", "h": "i16", "H": "u16", "B": "u8", None: "bytes"}

numbers = st.integers(0, (1 << 64) - 1)
log_ids = st.integers(0, (1 << 32) - 1)


def table(name: str) -> list[list[str]]:
    """Return the rows of the named table in the document, without its header."""
    found = re.search(rf"<!-- {name} -->\n(.*?)<!-- end -->", DOCUMENT.read_text(encoding="utf-8"), re.DOTALL)
    assert found, f"no table {name} in {DOCUMENT.name}"
    rows = [line.strip("|").split(" | ") for line in found[1].strip().splitlines()]
    return [[cell.strip().strip("`") for cell in row] for row in rows[2:]]


@pytest.mark.parametrize(
    ("name", "layout"),
    [
        ("KEY_LAYOUT", keys.KEY_LAYOUT),
        ("BATCH_VALUE_LAYOUT", keys.BATCH_VALUE_LAYOUT),
        ("LOG_CHECKPOINT_LAYOUT", keys.LOG_CHECKPOINT_LAYOUT),
        ("CLEANER_CHECKPOINT_LAYOUT", keys.CLEANER_CHECKPOINT_LAYOUT),
        ("REMOVED_TOMBSTONES_LAYOUT", keys.REMOVED_TOMBSTONES_LAYOUT),
        ("FOLD_HEAD_LAYOUT", keys.FOLD_HEAD_LAYOUT),
        ("ABORTED_TRANSACTION_LAYOUT", keys.ABORTED_TRANSACTION_LAYOUT),
        ("INDEX_KEY_LAYOUT", keys.INDEX_KEY_LAYOUT),
        ("INDEX_LOCATION_LAYOUT", keys.INDEX_LOCATION_LAYOUT),
        ("HEADER_LAYOUT", HEADER_LAYOUT),
    ],
)
def test_documented_layouts_match_the_code(name: str, layout: tuple[keys.Field, ...]) -> None:
    assert table(name) == [
        [row.name, TYPES[row.code], str(calcsize(">" + row.code)) if row.code else "the rest", row.meaning]
        for row in layout
    ]


def test_documented_columns_and_checkpoint_kinds_match_the_code() -> None:
    rows = re.findall(r"^ +\d \| (.*)", batch_columnar.__doc__ or "", re.MULTILINE)
    columns = [[cell.strip() for cell in row.split(" | ")] for row in rows]
    assert [row[:3] for row in table("COLUMNAR_LAYOUT")] == columns
    assert table("CheckpointKind") == [[str(kind.value), kind.name] for kind in CheckpointKind]


def test_encoded_sizes_are_stable() -> None:
    """Changing these values changes the on-disk format."""
    assert (keys.KEY.size, BATCH_START, HEADER_BYTES) == (12, 8, 61)
    assert (keys.LOG_CHECKPOINT.size, keys.CLEANER_CHECKPOINT.size) == (45, 17)
    assert pack_key(0x01020304, 0x05060708090A0B0C).hex() == "0102030405060708090a0b0c"


@given(log_ids, numbers, log_ids, numbers)
def test_keys_sort_by_log_id_then_number(log_a: int, number_a: int, log_b: int, number_b: int) -> None:
    a, b = pack_key(log_a, number_a), pack_key(log_b, number_b)
    assert unpack_key(a) == (log_a, number_a)
    assert (a < b) == ((log_a, number_a) < (log_b, number_b))


def test_checkpoints_sort_after_their_logs_batches_and_before_the_next_log() -> None:
    last_batch = pack_key(7, OFFSET_MAX)
    checkpoints = [checkpoint_key(7, kind) for kind in CheckpointKind]
    assert [last_batch, *checkpoints, pack_key(8, 0)] == sorted([*checkpoints, pack_key(8, 0), last_batch])
    assert unpack_key(checkpoints[0]) == (7, CHECKPOINT_BASE)


def test_documented_key_forms_match_the_code() -> None:
    assert [row[:2] for row in table("KeyForm")] == [[str(form.value), form.name] for form in KeyForm]
