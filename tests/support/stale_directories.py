"""The ways in which a directory or topic is taken away from a process that is using it."""

import shutil
from pathlib import Path

import streamlog
from streamlog.runtime import platform

CHANGES = ("deleted", "moved", "recreated", "refilled", "restored", "synced", "overwritten", "relinked")


def fill(cluster: streamlog.Cluster, label: str, count: int = 4, partitions: int = 2) -> None:
    """Write records to the topic "t", which is created if necessary."""
    if "t" not in cluster.topics:
        cluster.create_topic("t", partitions=partitions)
    with cluster.producer() as producer:
        for number in range(count):
            producer.send("t", f"{label} {number}".encode(), partition=number % partitions)


def recreate_topic(cluster: streamlog.Cluster, count: int = 4, partitions: int = 2) -> None:
    cluster.delete_topic("t")
    fill(cluster, "new", count, partitions)


def prepare(folder: Path) -> Path:
    """Create a directory, a backup of it and another directory. Return a symbolic link to the first."""
    with streamlog.open(folder / "other", sync="off") as cluster:
        fill(cluster, "new")
    with streamlog.open(folder / "data", sync="off") as cluster:
        fill(cluster, "old")
    shutil.copytree(folder / "data", folder / "backup")
    with streamlog.open(folder / "data", sync="off") as cluster:
        fill(cluster, "later")
    if platform.IS_WINDOWS:  # where a symbolic link needs a privilege
        return (folder / "data").rename(folder / "link")
    (folder / "link").symlink_to("data")
    return folder / "link"


def change(folder: Path, how: str) -> None:
    """Apply one of `CHANGES` to the directory that `prepare` created."""
    data, backup = folder / "data", folder / "backup"
    if how in ("deleted", "recreated"):
        shutil.rmtree(data)
    if how in ("moved", "restored"):
        data.rename(folder / "moved")
    if how in ("recreated", "restored"):
        (folder / "other" if how == "recreated" else backup).rename(data)
    if how == "refilled":  # the directory keeps its inode
        for entry in list(data.iterdir()):
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
        shutil.copytree(folder / "other", data, dirs_exist_ok=True)
    if how == "relinked":
        (folder / "link").unlink()
        (folder / "link").symlink_to("other")
    for file in sorted(backup.glob("*/data.mdb")) if how in ("synced", "overwritten") else ():
        target = data / file.relative_to(backup)
        if how == "synced":  # like rsync, which skips the unchanged FORMAT
            file.replace(target)
        else:
            with target.open("r+b") as opened:
                opened.write(file.read_bytes())


def contents(folder: Path) -> dict[Path, bytes | None]:
    """Return all files and folders, except LMDB's reader tables."""
    entries = (entry for entry in folder.rglob("*") if entry.name != "lock.mdb")
    return {entry: entry.read_bytes() if entry.is_file() else None for entry in entries}
