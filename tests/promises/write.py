"""Store the directories that a release writes, which every later release must open.

    python -m tests.promises.write RELEASE        writes tests/promises/RELEASE/
    python -m tests.promises.write RELEASE NAME   writes only NAME, which is in `unfinished_work` or `PROGRAMS`

The script uses the first `streamlog` on the import path. To add an archive to an earlier release, copy this folder
into a checkout of that release and run the script there.
"""

import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from tests.promises import contents
from tests.promises.applications import write_applications
from tests.promises.archives import write_archive
from tests.promises.behavior.programs import PROGRAMS, run_round
from tests.promises.connectors import start_connectors
from tests.promises.deletions import start_deletions
from tests.promises.descriptions import start_descriptions
from tests.promises.directories import write_directories
from tests.promises.events import start_events
from tests.promises.exports import start_exports
from tests.promises.files import start_files
from tests.promises.imports import start_imports, start_plain_imports
from tests.promises.indexed_topics import start_indexed_topics
from tests.promises.jobs import start_jobs, start_periodic_jobs
from tests.promises.offline_partitions import start_offline_partitions
from tests.promises.positions import start_positions
from tests.promises.queries import start_queries
from tests.promises.query_rules import start_query_rules
from tests.promises.semantics import start_semantics
from tests.promises.services import start_services
from tests.promises.sinks import start_sinks
from tests.promises.stores import WITHOUT_DISTINCT, start_stores
from tests.promises.table_readers import start_table_readers
from tests.promises.typed_values import start_typed_values
from tests.promises.uuid_keys import start_uuid_keys
from tests.promises.windows import start_windows

LINE_CHARACTERS_MAX = 118
WITHOUT_NESTED_QUERIES = ("a4b9e957",)
EARLIER_RULES = (
    "deletions",
    "descriptions",
    "exports",
    "query-rules",
    "semantics",
    "services",
    "sinks",
    "table-readers",
    "typed-values",
    "windows",
)
"""The archives whose programs rely on the rules of earlier releases. They are only written by name."""


def readable(value: Any, indent: str = "") -> str:
    """Format JSON for readable diffs, keeping each value on one line if it fits."""
    line = json.dumps(value, ensure_ascii=False)
    if len(indent) + len(line) <= LINE_CHARACTERS_MAX or not isinstance(value, (dict, list)):
        return line
    deeper = indent + " "
    if isinstance(value, dict):
        parts = [f"{json.dumps(name)}: {readable(one, deeper)}" for name, one in value.items()]
    else:
        parts = [readable(one, deeper) for one in value]
    opening, closing = "{}" if isinstance(value, dict) else "[]"
    return f"{opening}\n{deeper}" + f",\n{deeper}".join(parts) + f"\n{indent}{closing}"


def write_json(path: Path, content: Any) -> None:
    path.write_text(readable(content) + "\n", encoding="utf-8")


def unfinished_work(release: str) -> dict[str, Callable[[], object]]:
    """Map the name of each archive to the function that writes its contents."""
    return {
        "connectors": start_connectors,
        "deletions": start_deletions,
        "descriptions": start_descriptions,
        "events": start_events,
        "exports": start_exports,
        "files": start_files,
        "imports": start_imports,
        "indexed-topics": start_indexed_topics,
        "jobs": start_jobs,
        "offline-partitions": start_offline_partitions,
        "periodic-jobs": start_periodic_jobs,
        "plain-imports": start_plain_imports,
        "positions": start_positions,
        "queries": partial(start_queries, release not in WITHOUT_NESTED_QUERIES),
        "query-rules": start_query_rules,
        "semantics": start_semantics,
        "services": start_services,
        "sinks": start_sinks,
        "stores": partial(start_stores, release not in WITHOUT_DISTINCT),
        "table-readers": start_table_readers,
        "typed-values": start_typed_values,
        "uuid-keys": start_uuid_keys,
        "windows": start_windows,
    }


def main(release: str, only: str | None = None) -> None:
    folder = Path(__file__).resolve().parent / release
    (folder / "behavior").mkdir(parents=True, exist_ok=True)
    for name, program in PROGRAMS.items():
        if only in (None, name):
            write_archive(folder / "behavior" / f"{name}.zip", partial(run_round, program, 0))
    for name, start in unfinished_work(release).items():
        if only == name or (only is None and name not in EARLIER_RULES):
            write_archive(folder / f"{name}.zip", start)
    if only is not None:
        return
    recordings = {
        "applications": write_applications(folder),
        **dict(write_directories(folder)),
    }
    for name, content in recordings.items():
        write_json(folder / f"{name}.json", content)


if __name__ == "__main__":
    main(*sys.argv[1:])
    contents.main()
