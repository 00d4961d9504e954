"""The columns of log lines that a sink leaves out if it cannot add them to its target."""

from typing import Final

FILE: Final = "file"
"""The column that is always left out. A target that was created for JSON lines may never have had it."""
LINE: Final = "value"
"""The column with the whole line. A target that has it loses nothing without the others."""
