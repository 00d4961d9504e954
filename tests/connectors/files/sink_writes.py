"""Complete and interrupted writes of the file sink."""

from pathlib import Path

import pytest

from streamlog import Record, connectors
from streamlog.connectors.files.output_file import OutputFile


def write(path: Path, first: int, *values: bytes) -> None:
    """Write records from offset `first` with a new sink, as a restarted connector does."""
    sink = connectors.file(path)
    assert sink.positions().get("t", 0) == first
    sink.write([Record(value=value) for value in values], {"t": first + len(values)})


def crash(path: Path, first: int, *values: bytes) -> None:
    """Append records, and fail before their position is committed."""
    commit = OutputFile._commit

    def fail(self, file, size, positions) -> None:
        if positions.get("t", 0) > first:
            raise ConnectionError("crashed")
        commit(self, file, size, positions)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(ConnectionError):
        patch.setattr(OutputFile, "_commit", fail)
        write(path, first, *values)
