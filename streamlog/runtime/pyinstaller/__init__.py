"""The hook for PyInstaller, which finds this folder through the entry point `pyinstaller40`."""

import os


def hook_directories() -> list[str]:
    """Return the folders in which PyInstaller searches for `hook-streamlog.py`."""
    return [os.path.dirname(__file__)]
