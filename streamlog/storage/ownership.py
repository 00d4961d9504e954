"""Find the owner of a cluster directory, without taking its lock if possible.

The owner is the process that has the directory open for writing.

Probing the lock would briefly block an owner that is starting, so on Linux /proc/locks is read instead. That
file omits the locks of other containers, or lists them under another pid. The lock is therefore probed in two
cases: the process named in LOCK is in another pid namespace and its lock is not listed, or there is no
/proc/locks and that process is alive. A starting owner retries locking in case it collides with a probe.

Sources: proc(5) "/proc/locks"; pid_namespaces(7); flock(2).
"""

import os
import sys
from typing import Final

import msgspec

from streamlog.runtime import platform

type AnyPath = str | os.PathLike[str]

LOCK_FILE: Final = "LOCK"
GUESTS: Final = "guests"
PID_NAMESPACE: Final = platform.proc_file("self/ns/pid")
PROC_LOCKS: Final = platform.proc_file("locks")
LISTINGS_MAX: Final = 4


class Owner(msgspec.Struct, frozen=True, gc=False):
    """The contents of the LOCK file. Only the flock shows whether the named process is still the owner."""

    pid: int | None = None
    host: str = ""
    process: str = ""
    listener: str = ""
    incarnation: str = ""  # an id generated each time the cluster is opened; see `core.group.group_records`
    pid_namespace: str = ""  # the namespace of `pid`, since each container has its own pids
    shared: bool = False  # whether it admits other processes as guests


def read_owner(path: AnyPath) -> Owner:
    """Parse the LOCK file. Return an empty Owner if it is missing, unreadable or empty."""
    try:
        return parse_owner(read_text(os.path.join(path, LOCK_FILE)))
    except OSError:
        return Owner()


def parse_owner(text: str) -> Owner:
    facts = dict(line.split(" ", 1) for line in text.splitlines() if " " in line)
    pid = facts.get("pid", "")
    return Owner(
        pid=int(pid) if pid.isdecimal() else None,
        host=facts.get("host", ""),
        process=facts.get("process", ""),
        listener=facts.get("listener", ""),
        incarnation=facts.get("incarnation", ""),
        pid_namespace=facts.get("pid_namespace", ""),
        shared="shared" in facts,
    )


def write_owner(descriptor: int, listener: str = "", incarnation: str = "", shared: bool = False) -> Owner:
    """Record this process in a lock file that it has locked."""
    process = os.path.basename(sys.argv[0]) if sys.argv and sys.argv[0] else "python"
    owner = Owner(
        pid=os.getpid(),
        host=platform.host_name(),
        process=process,
        listener=listener,
        incarnation=incarnation,
        pid_namespace=pid_namespace(),
        shared=shared,
    )
    text = "".join(
        f"{name} {getattr(owner, name)}\n" for name in Owner.__struct_fields__ if getattr(owner, name)
    )
    # Use a single write, padded with newlines to cover the old contents. Readers never see partial text, and
    # truncating would take longer than all the rest of this function (0.3 ms on ext4).
    platform.pwrite(descriptor, text.encode("utf-8", "replace").ljust(os.fstat(descriptor).st_size, b"\n"), 0)
    return owner


def pid_namespace() -> str:
    """Return the id of this process's pid namespace, or "" if the system has none."""
    try:
        return str(os.stat(PID_NAMESPACE).st_ino)
    except OSError:
        return ""


def read_text(file: str) -> str:
    with open(file, "rb", opener=platform.open_descriptor) as opened:
        return opened.read().decode("utf-8", "replace")


def live_owner(path: AnyPath) -> Owner | None:
    """Return the process that currently owns the cluster in `path`, or None."""
    lock_file = os.path.join(path, LOCK_FILE)
    try:
        inode = os.stat(lock_file).st_ino
    except OSError:
        return None
    owner = read_owner(path)
    # The kernel returns the list in pieces, and skips a line if another lock is released between two of them.
    for _ in range(LISTINGS_MAX):
        try:
            with open(PROC_LOCKS, encoding="utf-8", errors="replace") as file:
                lines = file.read().splitlines()
        except OSError:
            return owner if _is_alive(owner) and _is_locked(lock_file) else None
        if any(_is_lock_on(line, inode, owner.pid) for line in lines):
            return owner
        if not _is_alive(owner):
            break
    is_elsewhere = owner.pid_namespace != pid_namespace()
    return owner if is_elsewhere and _is_locked(lock_file) else None


def lock_holder(path: str) -> int | None:
    """Return the pid of a process that has an exclusive lock on a file, if the system shows it."""
    try:
        inode = str(os.stat(path).st_ino)
        lines = read_text(PROC_LOCKS).splitlines()
    except OSError:
        return None
    rows = [line.split() for line in lines]
    pids = [int(row[4]) for row in rows if row[3:4] == ["WRITE"] and row[5].rpartition(":")[2] == inode]
    return max(pids, default=None)


def _is_lock_on(line: str, inode: int, pid: int | None) -> bool:
    # Example: "1: FLOCK  ADVISORY  WRITE 4711 fe:00:9979414 0 EOF". A process in another pid namespace is
    # listed as 0, and on an overlay file system the device number differs from stat's. So match only the
    # inode, the lock type and, if it is known, the pid.
    fields = line.split()
    if len(fields) < 6 or fields[1] != "FLOCK" or fields[3] != "WRITE":
        return False
    return fields[5].rpartition(":")[2] == str(inode) and (pid is None or fields[4] in (str(pid), "0", "-1"))


def _is_locked(file: str) -> bool:
    try:
        descriptor = platform.open_descriptor(file, os.O_RDONLY)
    except FileNotFoundError:
        return False
    except OSError:
        return True  # unknown, so assume that it is locked
    try:
        platform.flock(descriptor, platform.LOCK_SH | platform.LOCK_NB)
        # Unlock explicitly, since a child that is being forked would keep a copy of the descriptor.
        platform.flock(descriptor, platform.LOCK_UN)
        return False
    except OSError:
        return True
    finally:
        os.close(descriptor)


def _is_alive(owner: Owner) -> bool:
    if owner.pid is None or owner.host not in ("", platform.host_name()):
        return owner.pid is not None
    return platform.is_alive(owner.pid)
