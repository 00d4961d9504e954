"""A pytest plugin for Windows. It skips the tests marked `posix`, and lets the others press Ctrl-C in a child.

Windows sends Ctrl-C to all processes of a console. So each child gets a hidden console of its own, and
`send_signal(SIGINT)` starts a process that joins it. No program can be sent SIGTERM, so a test that tries is skipped.
"""

import os
import signal
import subprocess
import sys
from typing import Any

import pytest

from streamlog.runtime import platform

PRESS_CTRL_C = """
import ctypes, sys
console = ctypes.windll.kernel32
console.FreeConsole()
assert console.AttachConsole(int(sys.argv[1])), "the process has exited"
console.SetConsoleCtrlHandler(None, True)
assert console.GenerateConsoleCtrlEvent(0, 0)
"""
_start = subprocess.Popen.__init__


def _start_with_console(process: subprocess.Popen[Any], args: Any, *arguments: Any, **options: Any) -> None:
    if isinstance(args, list) and args[0] == sys.executable:  # so that the pid is the interpreter's
        options["env"] = dict(options.get("env") or os.environ)
        args = [platform.python_executable(options["env"]), *args[1:]]
    options["creationflags"] = options.get("creationflags", 0) | subprocess.CREATE_NO_WINDOW
    _start(process, args, *arguments, **options)


def _send_signal(process: subprocess.Popen[Any], number: int) -> None:
    if number != signal.SIGINT:
        process.kill()
        pytest.skip("POSIX only: SIGTERM")
    subprocess.run([sys.executable, "-S", "-c", PRESS_CTRL_C, str(process.pid)], check=True)


def pytest_configure(config: pytest.Config) -> None:
    import ctypes

    ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)  # children inherit whether Ctrl-C is ignored
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    patch.setattr(subprocess.Popen, "__init__", _start_with_console)
    patch.setattr(subprocess.Popen, "send_signal", _send_signal)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if marker := item.get_closest_marker("posix"):
            item.add_marker(pytest.mark.skipif(True, reason=f"POSIX only: {marker.args[0]}"), append=False)
