"""Choose the format and compression of an output from its name, such as `orders.tsv` or `orders.CSV.gz`."""

import os
from importlib import import_module
from typing import Final, NamedTuple
lazy import gzip

import msgspec

from streamlog.files import COMPRESSIONS, MODULES

ENDINGS: Final = {".csv": "csv", ".tsv": "tsv", ".tab": "tsv", ".log": "text", ".txt": "text"}
UNSUPPORTED: Final = (".zip", ".7z", ".tar", ".tgz", ".lz4", ".br", ".avro", ".parquet")
"""The endings of other formats that a user may expect."""
BUCKET_ENDINGS: Final = tuple(
    ending + compression
    for ending in (".csv", ".tsv", ".jsonl", ".ndjson")
    for compression in ("", *COMPRESSIONS)
)
"""The endings of the S3 endpoints that do not get Parquet files."""


class OutputFormat(NamedTuple):
    """The name of a format, the ending of its compression or an empty string, and the sink's options."""

    name: str
    compression: str = ""
    escape_formulas: bool = True
    include_keys: bool | None = None

    def compress(self, content: bytes) -> bytes:
        """Return a complete member or frame. Readers treat several in one file as one stream."""
        if not self.compression or not content:
            return content
        if COMPRESSIONS[self.compression] == "gzip":
            return gzip.compress(content, 6, mtime=0)
        return bytes(import_module(MODULES[COMPRESSIONS[self.compression]]).compress(content))


class Layout(msgspec.Struct, omit_defaults=True):
    """The choices that an output's first records have made for all later ones. They are stored with its positions."""

    keys: str = ""
    """The form of the keys; see `exported_keys.py`."""
    spellings: dict[str, str] = {}
    """The decimal mark or date order of each column; see `mixed_spellings.py`."""

    def copy(self) -> Layout:
        """Return a layout that a batch may change before it is known to be written."""
        return Layout(self.keys, dict(self.spellings))


def endings_of(path: str) -> tuple[str, str]:
    """Return the lowercase endings of a path's format and of its compression. Either may be empty."""
    stem, ending = os.path.splitext(path.partition("?")[0].lower())
    return (os.path.splitext(stem)[1], ending) if ending in COMPRESSIONS else (ending, "")
