"""Stop an operation at each of its changes to a directory's entries, as a kill would."""

import os
import shutil
from itertools import count

import pytest

from streamlog.runtime import platform


class Killed(BaseException):
    pass


def interrupted_copies(original, operation):
    """Yield copies of a directory, each after `operation(copy)` was stopped one step later."""
    for limit in count():
        copy = shutil.copytree(original, original.with_name(f"killed-{limit}"))
        if not is_killed(operation, copy, limit):
            assert limit > 10
            return
        yield copy


def is_killed(operation, path, limit):
    steps = count()

    def stopping(function):
        def call(*arguments, **options):
            is_replacing = any(name.startswith("REPLACEMENT") for name in os.listdir(path))
            if is_replacing and next(steps) >= limit:
                raise Killed
            return function(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in ("rename", "unlink", "rmdir", "mkdir"):
            patch.setattr(os, name, stopping(getattr(os, name)))
        patch.setattr(platform, "replace", stopping(platform.replace))
        try:
            operation(path)
        except Killed:
            return True
    return False
