"""Collect the named warnings of a test and of the Python processes that it starts."""

import logging
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from streamlog import pitfalls

RECORDER = """
import logging

def record_warning(record):
    with open({path!r}, "a") as file:
        print(record.getMessage(), file=file)
    return True

logging.getLogger({logger!r}).addFilter(record_warning)
"""


@contextmanager
def warnings_as_errors(*expected: str) -> Iterator[None]:
    """Fail unless the block causes exactly the warnings with these names."""
    with tempfile.TemporaryDirectory() as folder:
        log = Path(folder, "warnings.txt")
        log.touch()
        Path(folder, "sitecustomize.py").write_text(RECORDER.format(path=str(log), logger=pitfalls.LOGGER))
        search_path = os.pathsep.join(filter(None, [folder, os.environ.get("PYTHONPATH")]))
        logger, messages = logging.getLogger(pitfalls.LOGGER), []

        def record_warning(record: logging.LogRecord) -> bool:
            messages.append(record.getMessage())
            return True

        with (
            mock.patch.dict(os.environ, PYTHONPATH=search_path),
            mock.patch.object(logger, "filters", [record_warning]),
        ):
            yield
        messages += log.read_text().splitlines()
    names = {message.rpartition(" [")[2].removesuffix("]") for message in messages}
    assert names == set(expected), "\n".join([f"expected the warnings {expected}, but got:", *messages])
