"""The files in `guests/`, which show the processes that share a directory with its owner.

Each guest holds a lock on `guests/<incarnation>` for as long as it has the directory open, so any owner knows
which guests are alive without a timeout. The file has one JSON line for each fact that a future owner needs:
the guest's process, its release, its options, and the groups and transactional ids that it has used.

Invariant: a file gets its name only after it is locked, so an unlocked file belongs to a guest that is gone.
"""

import os
from contextlib import suppress
from typing import Any

import msgspec

from streamlog.runtime import platform
from streamlog.storage.file_locks import FileLock, is_locked
from streamlog.storage.filesystem import failed
from streamlog.storage.ownership import GUESTS
from streamlog.version import VERSION


class GuestFile(msgspec.Struct, omit_defaults=True):
    """The facts about a guest. Each line of its file is one of these, with some of the fields."""

    incarnation: str = ""
    pid: int | None = None
    version: str | None = None
    """The release of streamlog that it runs."""
    priority: int | None = None
    """Its priority in becoming the owner."""
    terms: tuple[str, dict[str, Any]] | None = None
    """The `sync` and the options of a program that an owner has admitted."""
    has_handlers: bool | None = None
    groups: list[str] = []
    share_groups: list[str] = []
    transactional_ids: dict[str, int] = {}
    """The wall-clock time at which it last took each id, in nanoseconds."""


class Presence:
    """This process's file in `guests/`."""

    def __init__(self, location: str, incarnation: str, priority: int) -> None:
        """Create and lock the file. Raises StorageError."""
        self.incarnation = incarnation
        self._path = _path(location, incarnation)
        self._lock = FileLock(_path(location, f".{incarnation}"))
        self._groups: set[str] = set()
        self._share_groups: set[str] = set()
        self._has_claims = False
        self._location = location
        self._priority = priority
        self._create(msgspec.json.encode(GuestFile(pid=os.getpid(), version=VERSION, priority=priority)))

    def is_deleted(self) -> bool:
        return self._lock.descriptor >= 0 and not os.path.exists(self._path)

    def restore(self) -> None:
        """Create the file again if it was deleted. Raises StorageError."""
        if self.is_deleted():
            self._create(platform.pread(self._lock.descriptor, os.fstat(self._lock.descriptor).st_size, 0))

    def _create(self, content: bytes) -> None:
        lock = FileLock(self._lock.path)
        lock.acquire()
        with suppress(OSError):  # see `_append`
            os.write(lock.descriptor, content)
        try:
            os.rename(lock.path, self._path)
        except OSError as error:
            lock.release()
            raise failed(f"create {self._path}", self._location, error) from error
        self._lock = lock

    def record_priority(self, priority: int) -> None:
        if priority != self._priority:
            self._priority = priority
            self._append(GuestFile(priority=priority))

    def record_terms(self, sync: str, options: dict[str, Any]) -> None:
        self._append(GuestFile(terms=(sync, options)))

    def record_handlers(self, has_handlers: bool) -> None:
        self._append(GuestFile(has_handlers=has_handlers))

    def claim_group(self, group_id: str) -> None:
        """Record a group before joining it."""
        if group_id not in self._groups:
            self._has_claims = True
            self._append(GuestFile(groups=[group_id]))
            self._groups.add(group_id)

    def claim_share_group(self, group_id: str) -> None:
        """Record a share group before joining it."""
        if group_id not in self._share_groups:
            self._has_claims = True
            self._append(GuestFile(share_groups=[group_id]))
            self._share_groups.add(group_id)

    def claim_transactional_id(self, transactional_id: str, wall_ns: int) -> None:
        """Record a transactional id before taking it."""
        self._has_claims = True
        self._append(GuestFile(transactional_ids={transactional_id: wall_ns}))

    def close(self) -> None:
        """Release the lock. If the guest may have left members or transactions, an owner deletes the file."""
        if self._lock.descriptor >= 0 and not self._has_claims:
            with suppress(OSError):
                os.unlink(self._path)
        self._lock.release()

    def _append(self, facts: GuestFile) -> None:
        # Without a line, for example on a full disk, the timeouts of sessions and transactions apply.
        with suppress(OSError, UnicodeError):
            os.write(self._lock.descriptor, b"\n" + msgspec.json.encode(facts))


def incarnations(location: str) -> list[str]:
    """Return the incarnations that have a file, whether they are alive or not."""
    try:
        return sorted(name for name in os.listdir(os.path.join(location, GUESTS)) if not name.startswith("."))
    except FileNotFoundError, NotADirectoryError:
        return []
    except OSError as error:
        raise failed(f"read {GUESTS} in {location}", location, error) from error


def is_alive(location: str, incarnation: str) -> bool:
    return incarnation.isalnum() and is_locked(_path(location, incarnation))


def member_survives(location: str, member: Any) -> bool:
    """Return whether a new owner keeps a group member. A static member keeps its session, as in Kafka."""
    return bool(member.is_static) or is_alive(location, member.incarnation)


def live_guests(location: str) -> list[GuestFile]:
    return [
        read_guest(location, incarnation)
        for incarnation in incarnations(location)
        if is_alive(location, incarnation)
    ]


def read_guest(location: str, incarnation: str) -> GuestFile:
    """Combine the lines of a guest's file. Incomplete lines are ignored."""
    guest = GuestFile(incarnation)
    try:
        with open(_path(location, incarnation), "rb", opener=platform.open_descriptor) as file:
            lines = file.read().splitlines()
    except OSError:
        return guest
    for line in lines:
        try:
            facts = msgspec.json.decode(line, type=GuestFile)
        except msgspec.DecodeError, UnicodeError:
            continue
        for name in ("pid", "version", "priority", "terms", "has_handlers"):
            if getattr(facts, name) is not None:
                setattr(guest, name, getattr(facts, name))
        guest.groups += facts.groups
        guest.share_groups += facts.share_groups
        guest.transactional_ids.update(facts.transactional_ids)
    return guest


def transaction_holders(location: str) -> dict[str, str]:
    """Return the incarnation that took each transactional id last, omitting the ids of dead guests."""
    claims = [
        (wall_ns, transactional_id, incarnation)
        for incarnation in incarnations(location)
        for transactional_id, wall_ns in read_guest(location, incarnation).transactional_ids.items()
    ]
    holders = {transactional_id: incarnation for _, transactional_id, incarnation in sorted(claims)}
    alive = {incarnation for incarnation in set(holders.values()) if is_alive(location, incarnation)}
    return {name: incarnation for name, incarnation in holders.items() if incarnation in alive}


def remove(location: str, incarnation: str) -> None:
    """Delete the file of a guest that is gone."""
    with suppress(OSError):
        os.unlink(_path(location, incarnation))


def _path(location: str, name: str) -> str:
    return os.path.join(location, GUESTS, name)
