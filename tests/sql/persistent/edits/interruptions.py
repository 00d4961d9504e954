"""Act or fail at a chosen step of a view's edit."""

from contextlib import contextmanager

import pytest

from streamlog.sql.persistent.edits import replacement
from streamlog.streams.deployment import changelog_swap, publishing
from streamlog.streams.running import reset


@contextmanager
def during(step, action):
    """Call `action` the first time that a rebuild reaches a step. Of its rows, only one has been written then."""
    module, name = {
        "replay": (reset, "_check_unchanged"),
        "rows": (publishing, "send_records"),
        "swap": (changelog_swap, "_copy"),
        "end": (reset, "_report"),
        "rename": (replacement, "rename_fields"),
    }[step]
    original = getattr(module, name)

    def overtaken(*arguments):
        patch.undo()
        if step in ("rows", "rename"):
            original(*((arguments[0], arguments[1][:1]) if step == "rows" else arguments))
        action()
        original(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, name, overtaken)
        yield


def interrupt(cluster, step, statement):
    def stop():
        raise KeyboardInterrupt

    with during(step, stop), pytest.raises(KeyboardInterrupt):
        cluster.sql(statement)
