"""Recognize files that are not text, so that their bytes do not become lines, CSV rows or JSON documents."""

import re
from collections.abc import Sequence
from typing import Final

from streamlog.errors import UnsupportedOperationError

NO_NEWLINE: Final = (
    "has no newline; if its lines end with \\r, as on classic Mac OS, convert it with `tr '\\r' '\\n'`"
)
ENCODED: Final = re.compile(
    rb"(?P<gz>\x1f\x8b\x08)|(?P<zst>\x28\xb5\x2f\xfd|\x50\x2a\x4d\x18)|(?P<xz>\xfd7zXZ\0)|(?P<bz2>BZh[1-9]1AY&SY)"
    rb"|(?P<utf_32>\xff\xfe\0\0|\0\0\xfe\xff)|(?P<utf_16>\xff\xfe|\xfe\xff)"
    rb"|(?P<utf_16_le>(?:[\t-~]\0){6})|(?P<utf_16_be>(?:\0[\t-~]){6})"
)
"""Matches the start of content that is text only after a conversion. The group names the ending or the encoding."""
_SIGNATURES: Final = {
    b"PK\x03\x04": "a workbook or ZIP archive; save each sheet as CSV, or extract the archive",
    b"\xd0\xcf\x11\xe0": "a workbook or another Microsoft Office file; save each sheet as CSV",
    b"%PDF-": "a PDF document",
    b"PAR1\x15": "a Parquet file; use --format parquet",
    b"ARROW1\0": "an Arrow file",
    b"Obj\x01": "an Avro file",
    b"SQLite format 3\0": "a SQLite database",
    b"7z\xbc\xaf": "a 7-Zip archive; extract it",
    b"Rar!\x1a": "a RAR archive; extract it",
    b"\x89PNG": "an image",
    b"\xff\xd8\xff": "an image",
}
_TAR: Final = re.compile(rb"[^\n]{257}ustar(?:\x0000|  \0)")
_SAMPLE_BYTES: Final = 4096
_CONTROL: Final = re.compile(rb"[\x02-\x08\x0e-\x19]")
_CONTROL_SHARE_MAX: Final = 0.03
"""Random bytes have about 7% of these control characters, and text has almost none."""
_MARKUP: Final = re.compile(rb"\s*<(?:\?xml|!doctype|html)", re.IGNORECASE)
_JSON: Final = re.compile(rb'\s*(?:\[\s*)?\{\s*"[^"\n]*"\s*:')


def implied_format(paths: Sequence[str], items: str | None) -> str | None:
    """Return the format that the `items` option or the names of all input files imply, if any."""
    if items is not None:
        return "json"
    return "parquet" if paths and all(path.lower().endswith(".parquet") for path in paths) else None


def reject_encoded(head: bytes, name: str) -> None:
    """Raise `UnsupportedOperationError` if the content of a file is still compressed, or is UTF-16 or UTF-32."""
    if found := ENCODED.match(head):
        kind = str(found.lastgroup).replace("_", "-")
        problem = f"is not text but compressed data; decompress it, or use a file name that ends in .{kind}"
        if kind.startswith("utf"):
            problem = (
                f"is not UTF-8; save it as UTF-8, or import it with --encoding {kind} (encoding={kind!r})"
            )
        raise UnsupportedOperationError(f"{name} {problem}", path=name)


def not_utf_8() -> UnsupportedOperationError:
    """Return the error for CSV or JSON that cannot be decoded."""
    return UnsupportedOperationError(
        "is not valid UTF-8, or not in the given encoding; name its encoding, such as --encoding cp1252 "
        "(encoding='cp1252') for a file from Windows in Western Europe or America"
    )


def reject_known_formats(head: bytes) -> None:
    """Raise `UnsupportedOperationError` if a file starts with the signature of a binary format.

    The message is a predicate, to be shown after the file's name.
    """
    for signature, description in _SIGNATURES.items():
        if head.startswith(signature):
            raise UnsupportedOperationError(f"is not text but {description}")
    if _TAR.match(head):
        raise UnsupportedOperationError("is not text but a tar archive; extract it")


def reject_other_than_csv(head: bytes, delimiter: str | None) -> None:
    """Like `reject_known_formats`, but also reject other binary data, markup and JSON."""
    reject_known_formats(head)
    sample = head[:_SAMPLE_BYTES].replace((delimiter or ",").encode(), b",")
    has_controls = len(_CONTROL.findall(sample)) > max(3, len(sample) * _CONTROL_SHARE_MAX)
    if has_controls or b"\0" in sample.partition(b"\n")[0]:
        raise UnsupportedOperationError(
            "is binary data, or UTF-16 without --encoding; save it as CSV in UTF-8"
        )
    if _MARKUP.match(sample):
        raise UnsupportedOperationError("is HTML or XML, not CSV")
    if _JSON.match(sample):
        raise UnsupportedOperationError("is JSON, not CSV; use --format json")
