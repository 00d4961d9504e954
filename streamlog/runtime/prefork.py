"""Recognize the master of a pre-forking server, which loads the application and then stops running its code.

uWSGI's master runs no exit hook. At a reload it closes all descriptors before `exec`, while threads still run.
Neither it nor gunicorn's master yields to greenlets.

Sources: uWSGI's `uwsgi_reload` and `uwsgi_plugins_atexit`; gunicorn's `Arbiter`.
"""

import os
import sys
import threading
from contextlib import suppress
from typing import Any, Final

from streamlog.errors import IllegalStateError
from streamlog.runtime.hooks import forks

FORK_HOOKS: Final = "py-call-uwsgi-fork-hooks"

sentinels: Final[list[tuple[int, os.stat_result]]] = []
"""In uWSGI's master, a descriptor that is older than those of any shared directory. Empty in other processes."""


def is_uwsgi_master() -> bool:
    masterpid = getattr(sys.modules.get("uwsgi"), "masterpid", None)
    return masterpid is not None and masterpid() == os.getpid()


def is_called_by(*modules: str) -> bool:
    """Return whether code of one of the modules is on the caller's stack."""
    frame = sys._getframe().f_back
    while frame is not None and frame.f_globals.get("__name__") not in modules:
        frame = frame.f_back
    return frame is not None


def is_gunicorn_master() -> bool:
    """Return whether gunicorn's master is the caller. A worker's stack also has the frames of its fork."""
    return is_called_by("gunicorn.arbiter") and not is_called_by("gunicorn.workers.base")


def check_fork_hooks() -> None:
    """Raise IllegalStateError if uWSGI is going to fork this process without notifying Python.

    The interpreter could then crash or hang in a child that starts a thread.
    """
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "opt") or uwsgi.opt.get(FORK_HOOKS) not in (None, b"0", b"false", b"off", b"no"):
        return
    # Without a master, the first worker loads the application before it has its ID, and then forks the others.
    if is_uwsgi_master() or (not uwsgi.masterpid() and not uwsgi.worker_id() and uwsgi.numproc > 1):
        raise IllegalStateError(
            "a cluster cannot be opened before uWSGI forks its workers, unless Python is notified of the forks; "
            f"add the uWSGI option {FORK_HOOKS} or lazy-apps"
        )


def prepare_uwsgi_master() -> None:
    """Call this before uWSGI's master joins a shared directory."""
    if not sentinels:
        descriptor, other_end = os.pipe()
        os.close(other_end)
        sentinels.append((descriptor, os.fstat(descriptor)))


def stop_if_reloading() -> None:
    """Never return once uWSGI has closed the descriptors, because their numbers may now belong to other files."""
    for descriptor, opened in sentinels:
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), opened):
                continue
        if is_uwsgi_master():
            threading.Event().wait()  # `exec` ends the thread


def _close_in_child() -> None:
    while sentinels:
        os.close(sentinels.pop()[0])


forks.in_child(_close_in_child)
