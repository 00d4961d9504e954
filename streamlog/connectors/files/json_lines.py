"""Decide whether the files of a new source without a format are JSON Lines, or the lines of a log."""

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from streamlog.connectors.files.file_content import open_listed
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.connectors.files.file_names import is_json_lines_name, is_log_path
from streamlog.errors import StreamlogError
from streamlog.files.container_logs import container_line
from streamlog.files.json_logs import LOG_FILE, is_logged

SAMPLE_FILES: Final = 10
SAMPLE_BYTES: Final = 1 << 16


def are_json_lines(files: Sequence[ListedFile], paths: Sequence[str]) -> bool:
    """Return whether all files are named like JSON Lines, and none begins like a log. Without files, paths count."""
    names = [file.path for file in files] or paths
    if not (names and all(map(is_json_lines_name, names))):
        return False
    sample = [file for file in files if file.size][-SAMPLE_FILES:]
    return not any(map(_begins_like_log, sample) if sample else map(is_log_path, names))


def _begins_like_log(file: ListedFile) -> bool:
    try:
        with open_listed(file) as content:
            lines = content.read(SAMPLE_BYTES).splitlines()
    except OSError, StreamlogError:  # this is reported when the file is read
        return False
    is_from_log = LOG_FILE.search(os.fsencode(file.path)) is not None
    for line in lines:
        with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
            if container_line(line) or is_logged(msgspec.json.decode(line, type=dict), is_from_log):
                return True
    return False
