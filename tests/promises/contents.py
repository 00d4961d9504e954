"""Record checksums of the records and the committed offsets in every archive, in `RELEASE/contents.json`.

`tests/promises/write.py` does this for the archives that it adds. An entry that exists is never changed.
"""

import json
import zlib
from pathlib import Path

import streamlog
from tests.promises.archives import extract, scratch_directory

FOLDER = Path(__file__).parent


def all_archives() -> list[Path]:
    return sorted(FOLDER.glob("*/**/*.zip"))


def recording_of(archive: Path) -> tuple[Path, str]:
    """Return the file with an archive's checksums, and its name in that file."""
    release, *rest = archive.relative_to(FOLDER).with_suffix("").parts
    return FOLDER / release / "contents.json", "/".join(rest)


def data_directories(root: Path) -> dict[str, Path]:
    return {path.parent.relative_to(root).as_posix(): path.parent for path in sorted(root.rglob("FORMAT"))}


def contents(cluster: streamlog.Cluster) -> dict[str, str]:
    """Return the number and checksum of each topic's committed records and of each group's offsets."""
    found = {}
    for name in sorted(cluster.topics):
        with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
            consumer.assign(cluster.topic(name).partitions)
            records = [
                (one.partition, one.offset, one.timestamp, one.key, one.value, list(one.headers or ()))
                for one in consumer
            ]
        found[f"topic {name}"] = checksum(records)
    for name in sorted(cluster.groups):
        offsets = cluster.consumer_group(name).offsets()
        found[f"group {name}"] = checksum([(*partition, offset) for partition, offset in offsets.items()])
    return found


def checksum(items: list[tuple]) -> str:
    return f"{len(items)} {zlib.crc32(repr(sorted(items)).encode()):08x}"


def main() -> None:
    for archive in all_archives():
        path, name = recording_of(archive)
        recorded = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {}
        if name in recorded:
            continue
        recorded[name] = {}
        with scratch_directory() as scratch:
            extract(archive, scratch)
            for label, directory in data_directories(scratch).items():
                with streamlog.open(directory, mode="r") as cluster:
                    recorded[name][label] = contents(cluster)
        lines = [f"{json.dumps(name)}: {json.dumps(recorded[name])}" for name in sorted(recorded)]
        path.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")


if __name__ == "__main__":
    main()
