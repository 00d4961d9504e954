"""The names that rotation gives to files.

Names never identify a log. They limit which files are compared with each other, and which files outside a
source's paths are examined.

Sources: logrotate(8) for its suffixes, `dateext`, `extension` and the temporary file of `renamecopy`.
"""

import os
import re
from typing import Final

from streamlog.files import COMPRESSIONS

CSV_NAME: Final = re.compile(r"\.(csv|tsv)(\.[^/]*)?$", re.IGNORECASE)
COMPRESSED: Final = tuple(COMPRESSIONS)
_DATA_EXTENSIONS: Final = (".csv", ".tsv", ".json", ".jsonl", ".ndjson")
_LOG_WORD: Final = re.compile(r"(?<![a-z])logs?(?![a-z])", re.IGNORECASE)
_NUMBERS: Final = re.compile(r"(?<![0-9a-f])[0-9a-f]+(?![0-9a-f])(?<=[0-9a-f]{4})|\d+")
_BOUNDARY: Final = re.compile(r"[\W_]")
_SUFFIX: Final = re.compile(r"(?=[._-]\d[\d._T-]*$)")
_INFIX: Final = re.compile(r"(?=(?:\.\d+|[._-]\d{4}-?\d\d[\d._T-]*)(\.[A-Za-z]\w*)$)")
_COUNTER: Final = re.compile(r"\d+(?:[._T-]\d+)*")


def names_before_rotation(name: str) -> list[str]:
    """Return the names that give `name` when a number, a date or a compression suffix is added.

    For app.log.1, app.log-20260105.gz, app.1.log and app-2026-01-05.log, they include app.log.
    """
    plain = _uncompressed(name)
    return [
        *([plain] if plain != name else []),
        *(plain[: found.start()] for found in _SUFFIX.finditer(plain)),
        *(plain[: found.start()] + found[1] for found in _INFIX.finditer(plain)),
    ]


def rotation_rank(name: str) -> tuple[str, tuple[int, ...]]:
    """Return a file's name before rotation, and a key that sorts the files of that log from old to new.

    Dates ascend and numbers descend. A date that does not begin with its year has no order.
    """
    original = min(names_before_rotation(name), key=len, default=name)
    numbers = re.findall(r"\d+", _uncompressed(name))[len(re.findall(r"\d+", original)) :]
    if not numbers:
        return original, (2, name == original)
    if len(numbers[0]) >= 4 and len("".join(numbers)) >= 6:
        return original, (0, *map(int, numbers))
    return original, (1, -int(numbers[0]) if len(numbers) == 1 else 0)


def series_of(path: str, original: str) -> str | None:
    """Return a path with the numbers masked that it adds to the name of `original`, or None if it adds none.

    For app.log, both old/app.log.1.bak and old/app.log.2.bak.gz give old/app.log.#.bak.
    """
    directory, name = os.path.split(_uncompressed(path))
    base = os.path.basename(original)
    start = base if name.startswith(base) else stem_of(base)
    rest, count = _COUNTER.subn("#", name[len(start) :])
    return os.path.join(directory, start + rest) if count and start in stems_in(name) else None


def is_rotated_name(path: str, original: str) -> bool:
    """Return whether a file has the name of `original` with a number, a date or a compression suffix added."""
    name = os.path.basename(original).removesuffix(".tmp")
    other = os.path.basename(path)
    return name in names_before_rotation(other) or (other.startswith(name) and bool(series_of(other, name)))


def _uncompressed(name: str) -> str:
    return os.path.splitext(name)[0] if name.endswith(COMPRESSED) else name


def has_data_extension(path: str) -> bool:
    """Return whether a path is named like a CSV or JSON file."""
    return _uncompressed(path.lower()).endswith(_DATA_EXTENSIONS)


def is_json_lines_name(path: str) -> bool:
    """Return whether a path is named like a JSON Lines file."""
    return _uncompressed(path.lower()).endswith((".jsonl", ".ndjson"))


def is_log_path(path: str) -> bool:
    """Return whether a path has the word `log` or `logs`, as app.log and logs/app.jsonl do."""
    return _LOG_WORD.search(path) is not None


def has_rotation_suffix(path: str) -> bool:
    """Return whether a name ends like that of a rotated file."""
    return path.endswith(COMPRESSED) or _SUFFIX.search(os.path.basename(path)) is not None


def stem_of(path: str) -> str:
    """Return a file's name without its last extension."""
    return os.path.splitext(os.path.basename(path))[0]


def stems_in(path: str) -> list[str]:
    """Return the stems of the files that a file may be named after."""
    name = os.path.basename(path)
    return [name[: end.start()] for end in _BOUNDARY.finditer(name, 1)]


def masked_name(path: str) -> str:
    """Return a file's name with its decimal and hexadecimal numbers masked."""
    return _NUMBERS.sub("#", os.path.basename(path))


def is_named_after(path: str, other: str) -> bool:
    """Return whether a name extends another, as app.log.1, app.log.bak and app-old.log extend app.log.

    Directories do not matter. Names that differ only in their numbers belong to a series of separate files.
    """
    return (
        _length(path) > _length(other)
        and stem_of(other) in stems_in(path)
        and masked_name(path) != masked_name(other)
    )


def _length(path: str) -> tuple[int, int]:
    """Order names by length, with app.log.tmp between app.log and app.log.1."""
    name = os.path.basename(path)
    return len(name.removesuffix(".tmp")), len(name)
