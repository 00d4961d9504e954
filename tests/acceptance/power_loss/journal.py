"""Run the workload under recorder.c and read the journal of its file operations."""

import json
import os
import struct
import subprocess
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

from tests.acceptance.power_loss.workload import EVENTS_FILE, command

HEADER = struct.Struct("4q")
RANGE = struct.Struct("2q")


class Kind(IntEnum):
    """The kinds of entries, numbered as in recorder.c."""

    CREATE = 1
    MKDIR = 2
    RENAME = 3
    REMOVE = 4
    WRITE = 5
    WRITE_SYNCED = 6
    TRUNCATE = 7
    SYNC_BEGIN = 8
    SYNC_END = 9
    EVENT = 10
    """A write to the workload's events file. The recorder reports it as WRITE."""


class Entry(NamedTuple):
    kind: Kind
    inode: int
    number: int
    """The offset of a write, the new size of a truncated file, or the serial number of a sync."""
    data: bytes
    """The bytes written, the path, or the RANGE of a partial sync. For a rename, two paths on separate lines."""


def compile_recorder(folder):
    library = folder / "recorder.so"
    source = Path(__file__).with_name("recorder.c")
    subprocess.run(["cc", "-O1", "-U_FORTIFY_SOURCE", "-shared", "-fPIC", "-o", library, source], check=True)
    return library


def record(recorder, root, *arguments):
    """Run the workload with these arguments on the directory `root`, and return the journal's entries."""
    journal = root.with_name("journal.bin")  # its path must not start with that of `root`
    journal.unlink(missing_ok=True)
    variables = {
        "LD_PRELOAD": str(recorder),
        "POWER_LOSS_ROOT": str(root),
        "POWER_LOSS_JOURNAL": str(journal),
    }
    subprocess.run(command(root, *arguments), env=os.environ | variables, check=True)
    return list(_read(journal))


def events_in(entries):
    """Return the events that the workload reported in these entries."""
    return [json.loads(entry.data) for entry in entries if entry.kind is Kind.EVENT]


def _read(journal):
    events_inode = None
    with journal.open("rb") as file:
        while header := file.read(HEADER.size):
            kind, inode, number, size = HEADER.unpack(header)
            data = file.read(size)
            if kind == Kind.CREATE and os.path.basename(data.decode()) == EVENTS_FILE:
                events_inode = inode
            else:
                yield Entry(Kind.EVENT if inode == events_inode else Kind(kind), inode, number, data)
