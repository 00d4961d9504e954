"""Upgrade the positions of file and HTTP sources that have no version. No other module knows their form.

A source upgrades its position in memory, and stores the result in the transaction of its next batch. If it is
killed before that, it repeats the step. Other readers, such as `cluster.connectors`, store nothing.
"""

import re
from collections.abc import Container, Mapping
from hashlib import blake2b
from typing import Any, Final

VERSION_FIELD: Final = "streamlog.version"
VERSION: Final = 1
SHARES_FIELD: Final = "streamlog.shares"
"""Whether a file source exchanges logs with the topic's others, because `connect` has generated its name."""
LOCAL_TIMES_FIELD: Final = "streamlog.local-times"
"""Present if a file source stores no time zone with its lines, because its earlier lines have none."""


def is_log(field: str, value: object) -> bool:
    """Return whether a field of any source's position is a log of a file source."""
    return field.isdecimal() and isinstance(value, dict) and value.keys() >= {"path", "inode", "marks"}


def upgraded_files(
    position: Mapping[str, Any], connector: str, topic: str, targets: Mapping[str, str]
) -> Mapping[str, Any]:
    """Return a file source's position in the current form. `targets` has the target of each listed link."""
    if VERSION_FIELD in position:
        return position
    numbers = sorted((field for field, value in position.items() if is_log(field, value)), key=int)
    logs = {number: dict(position[number]) for number in numbers}
    latest = {log["path"]: log for log in logs.values()}
    for log in logs.values():
        if "name" not in log:  # rotated files were not searched for
            log.update(name=log["path"], gone=latest[log["path"]] is not log)
        if log["path"] in targets and not log.get("gone"):  # links were not resolved
            log.update(link=log["path"], path=targets[log["path"]], name=targets[log["path"]])
        if "layout" in log and "types" not in log:  # the file remains untyped, so that its rows agree
            log["types"] = ["string"] * len(log["layout"][1])
    generated = "-to-" + re.escape(re.sub("-+", "-", topic).strip("-")) + "(-[0-9a-f]{8})?$"
    shares = bool(position and re.search(generated, connector))
    local = {LOCAL_TIMES_FIELD: True} if logs else {}
    return {SHARES_FIELD: shares, **position, **logs, **local, VERSION_FIELD: VERSION}


def has_written_page(
    position: Mapping[str, Any], seen: Container[str], target: str, body: bytes, validators: Mapping[str, str]
) -> bool:
    """Return whether an HTTP position without a version covers a page, which has these validators if it is the first.

    Only a response can be compared with such a position, so it gets its version after one complete poll.
    """
    stored = {name: position[name] for name in ("etag", "modified") if name in position}
    is_unchanged = bool(stored) and stored == validators and "fetched_ms" not in position
    return is_unchanged or blake2b(target.encode() + body, digest_size=8).hexdigest() in seen
