"""Run a call after the threads that Python waits for at exit."""

from __future__ import annotations

import threading
from collections.abc import Callable


def call_after_other_threads(call: Callable[[], object]) -> None:
    """If such threads are running, start one more that waits for them and then makes the call."""

    def run() -> None:
        while threads := _other_threads():
            threads[0].join()
        call()

    if _other_threads():
        threading.Thread(target=run, name="streamlog-last", daemon=False).start()


def _other_threads() -> list[threading.Thread]:
    excluded = (threading.current_thread(), threading.main_thread())
    return [
        thread
        for thread in threading.enumerate()
        if not thread.daemon and thread.is_alive() and thread not in excluded
    ]
