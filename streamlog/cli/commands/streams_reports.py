"""`streamlog streams run --workers --report`: combine the measurements of the worker processes.

Each worker writes one file to a temporary directory when it exits. The parent reads them after all workers
have exited.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import mkstemp

import msgspec

from streamlog.cli.terminal import Terminal
from streamlog.client.recording import Measurements, combine
from streamlog.client.report import Report
from streamlog.streams import Streams


@contextmanager
def saving_measurements(found: Sequence[Streams], directory: str | None) -> Iterator[None]:
    """Save the applications' measurements in `directory`, if given, when the block ends or fails."""
    try:
        yield
    finally:
        if directory is not None:
            _save(
                [app.program.run.profile.measurements() for app in found if app.program.run.profile],
                directory,
            )


def _save(measured: list[Measurements], directory: str) -> None:
    with suppress(OSError):  # the parent reports the missing file, and the worker's exit code is unchanged
        descriptor, path = mkstemp(dir=directory)
        with open(descriptor, "wb") as file:
            file.write(msgspec.json.encode(measured))
        os.rename(path, f"{path}.json")  # so that the parent never reads a partial file


def combined_reports(directory: str, started: int, terminal: Terminal) -> list[Report]:
    """Return one report per application. Warn if any of the `started` processes saved no measurements."""
    files = list(Path(directory).glob("*.json"))
    if len(files) < started:
        terminal.warn(
            f"the report is incomplete: {started - len(files)} of {started} worker processes ended without "
            "saving their measurements"
        )
    by_name: dict[str, list[Measurements]] = {}
    for file in files:
        for measured in msgspec.json.decode(file.read_bytes(), type=list[Measurements]):
            by_name.setdefault(measured.name, []).append(measured)
    return [combine(parts).report() for parts in by_name.values()]
