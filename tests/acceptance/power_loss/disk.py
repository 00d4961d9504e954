"""Model the disk of docs/durability.md, and rebuild a directory as a power loss could have left it.

A sector is written completely or not at all. A sync covers what was written to its file, or to its range of the
file, before the sync began. A name is durable once its directory was synced. Everything else may or may not survive.
"""

import os
from enum import Enum
from itertools import pairwise
from math import inf
from typing import NamedTuple

from tests.acceptance.power_loss.journal import RANGE, Kind

SECTOR_BYTES = 512


class Survival(Enum):
    """The unsynced changes that survive."""

    NONE = "none"
    ALL = "all"
    FILES = "all or none of each file"
    WRITES = "random writes"
    SECTORS = "random sectors"

    def probability(self, rng):
        """Draw the probability that a change of one file or directory survives."""
        choices = {Survival.NONE: [0], Survival.ALL: [1], Survival.FILES: [0, 1]}
        return rng.choice(choices.get(self, [0.2, 0.5, 0.9]))


class Write(NamedTuple):
    offset: int
    data: bytes

    def apply(self, content):
        content.extend(bytes(max(0, self.offset - len(content))))
        content[self.offset : self.offset + len(self.data)] = self.data

    def between(self, start, end):
        """Return the part of the write that is within a range of the file, as a list of at most one write."""
        start = max(start, self.offset)
        end = min(end, self.offset + len(self.data))
        return [Write(start, self.data[start - self.offset : end - self.offset])] if start < end else []

    def sectors(self):
        start, end = self.offset, self.offset + len(self.data)
        bounds = [start, *range(start - start % SECTOR_BYTES + SECTOR_BYTES, end, SECTOR_BYTES), end]
        return [Write(low, self.data[low - start : high - start]) for low, high in pairwise(bounds)]


class Truncation(NamedTuple):
    size: int

    def apply(self, content):
        del content[self.size :]
        content.extend(bytes(self.size - len(content)))


class NameChange(NamedTuple):
    nodes: dict
    """The node that each name refers to afterwards, or None if the name was removed."""

    def apply(self, content):
        content.update(self.nodes)


class Node:
    """A file, whose content is a bytearray, or a directory, whose content is a dict of nodes by name."""

    def __init__(self, content):
        self.durable = content
        self.unsynced = []  # (position in the journal, change)

    def sync(self, began_at):
        while self.unsynced and self.unsynced[0][0] < began_at:
            self.unsynced.pop(0)[1].apply(self.durable)

    def sync_range(self, began_at, start, end):
        remaining = []
        for position, change in self.unsynced:
            if position < began_at and isinstance(change, Write) and (synced := change.between(start, end)):
                synced[0].apply(self.durable)
                remaining += [
                    (position, part) for part in change.between(0, start) + change.between(end, inf)
                ]
            else:
                remaining.append((position, change))
        self.unsynced = remaining

    def rebuild(self, path, survival, rng):
        content = self._content_after_loss(survival, rng)
        if isinstance(content, dict):
            path.mkdir()
            for name, node in content.items():
                if node is not None:
                    node.rebuild(path / name, survival, rng)
        elif path.name == "OPEN" and content:
            path.write_bytes(
                b"an earlier boot"
            )  # a state store's marker holds the boot id, which has changed
        else:
            path.write_bytes(content)

    def _content_after_loss(self, survival, rng):
        content, probability = self.durable.copy(), survival.probability(rng)
        for _, change in self.unsynced:
            is_split = survival is Survival.SECTORS and isinstance(change, Write)
            for piece in change.sectors() if is_split else [change]:
                if rng.random() < probability:
                    piece.apply(content)
        return content


def contents_of(root):
    """Return the path, inode and content of `root` and everything below it, parents first."""
    paths = [root, *sorted(root.rglob("*"))]
    return [(str(path), path.stat().st_ino, None if path.is_dir() else path.read_bytes()) for path in paths]


class Disk:
    """The state of the directory `root` after the given journal entries. It starts empty, or with `contents`."""

    def __init__(self, root, entries, contents=None):
        self._by_path, self._by_inode = {}, {}
        for path, inode, data in contents or [(str(root), root.stat().st_ino, None)]:
            node = self._by_path[path] = self._by_inode[inode] = Node({} if data is None else bytearray(data))
            if path != str(root):
                self._by_path[os.path.dirname(path)].durable[os.path.basename(path)] = node
        self.root = self._by_path[str(root)]
        self._sync_positions = {}
        self._position = 0
        self.advance(entries)

    def advance(self, entries):
        """Apply the entries that follow those applied so far."""
        for entry in entries:
            self._replay(self._position, entry)
            self._position += 1

    def _replay(self, position, entry):
        match entry.kind:
            case Kind.CREATE | Kind.MKDIR:
                node = self._by_inode[entry.inode] = Node({} if entry.kind is Kind.MKDIR else bytearray())
                self._change_names(position, {entry.data.decode(): node})
            case Kind.RENAME:
                source, target = entry.data.decode().split("\n")
                self._change_names(position, {source: None, target: self._by_path.get(source)})
            case Kind.REMOVE:
                self._change_names(position, {entry.data.decode(): None})
            case Kind.WRITE | Kind.WRITE_SYNCED:
                node, write = self._by_inode[entry.inode], Write(entry.number, entry.data)
                node.unsynced.append((position, write))
                if entry.kind is Kind.WRITE_SYNCED:  # O_DSYNC covers this write only
                    write.apply(node.durable)
            case Kind.TRUNCATE:
                self._by_inode[entry.inode].unsynced.append((position, Truncation(entry.number)))
            case Kind.SYNC_BEGIN:
                self._sync_positions[entry.number] = position
            case Kind.SYNC_END if entry.data:
                began_at = self._sync_positions.pop(entry.number)
                self._by_inode[entry.inode].sync_range(began_at, *RANGE.unpack(entry.data))
            case Kind.SYNC_END:
                self._by_inode[entry.inode].sync(self._sync_positions.pop(entry.number))

    def _change_names(self, position, nodes_by_path):
        [folder] = {
            os.path.dirname(path) for path in nodes_by_path
        }  # renames between folders are not modeled
        self._by_path.update(nodes_by_path)
        change = NameChange({os.path.basename(path): node for path, node in nodes_by_path.items()})
        self._by_path[folder].unsynced.append((position, change))
