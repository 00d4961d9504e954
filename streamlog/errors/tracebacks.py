"""Format tracebacks for dead letters and logs, without the passwords that messages and source lines may contain."""

import traceback
from functools import lru_cache
from typing import Any, Final

from streamlog.errors.redacting import without_passwords

TRACEBACK_BYTES_MAX: Final = 8_000
PART_CHARS_MAX: Final = 1_000
"""The limit for an exception's message, so that a long one does not displace the frames."""
CHAIN_MAX: Final = 20
_CAUSE: Final = "\nThe above exception was the direct cause of the following exception:\n\n"
_CONTEXT: Final = "\nDuring handling of the above exception, another exception occurred:\n\n"
_OMITTED: Final = b"\n[...]\n"


def stored_traceback(error: BaseException) -> bytes:
    """Return the traceback of an error and its causes, as UTF-8 of at most `TRACEBACK_BYTES_MAX` bytes.

    Every record of a topic may fail in the same place, and `traceback.format_exception` takes much longer than
    writing a dead letter. The text of the frames is therefore cached.
    """
    parts: list[str] = []
    for _ in range(CHAIN_MAX):
        parts.append(_format_one(error))
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if cause is None:
            break
        parts.append(_CAUSE if cause is error.__cause__ else _CONTEXT)
        error = cause
    return shortened("".join(reversed(parts)).encode(errors="backslashreplace"), TRACEBACK_BYTES_MAX)


def _format_one(error: BaseException) -> str:
    if hasattr(error, "exceptions"):  # an exception group
        return "".join(map(_short_part, traceback.format_exception(error)))
    frames = tuple(
        (frame.f_code.co_filename, line, frame.f_code.co_name)
        for frame, line in traceback.walk_tb(error.__traceback__)
    )
    return _format_frames(frames) + "".join(map(_short_part, traceback.format_exception_only(error)))


@lru_cache(maxsize=64)
def _format_frames(frames: tuple[tuple[str, int, str], ...]) -> str:
    lines = traceback.format_list([traceback.FrameSummary(*frame) for frame in frames])
    return "".join(["Traceback (most recent call last):\n", *map(_short_part, lines)]) if frames else ""


def _short_part(text: str) -> str:
    text = without_passwords(text[: 2 * PART_CHARS_MAX])
    return text if len(text) <= PART_CHARS_MAX else text[:PART_CHARS_MAX] + "...\n"


def shortened(text: bytes, bytes_max: int) -> bytes:
    """Remove the middle of a traceback that is too long. The end, which has the error, gets the most space."""
    if len(text) <= bytes_max:
        return text
    quarter = max(0, bytes_max - len(_OMITTED)) // 4
    kept = text[:quarter] + _OMITTED + text[-3 * quarter :] if quarter else b""
    return kept.decode(errors="ignore").encode()


def redact_traceback(record: Any) -> bool:
    """Remove passwords from a log record's traceback. This is a `logging` filter that accepts every record.

    Some handlers read the exception itself. If a message in its chain has a password, they get a substitute
    with the same name and frames.
    """
    if record.exc_info and (error := record.exc_info[1]) is not None:
        text = "".join(traceback.format_exception(error)).removesuffix("\n")
        if (redacted := without_passwords(text)) != text:
            record.exc_text = redacted
            messages = "".join(traceback.format_exception(error, limit=0))
            if without_passwords(messages) != messages:
                kind = type(type(error).__name__, (Exception,), {"__module__": type(error).__module__})
                substitute = kind(without_passwords(str(error))).with_traceback(error.__traceback__)
                record.exc_info = kind, substitute, error.__traceback__
    return True
