"""Importing this before streamlog makes streamlog take the system for macOS.

`.ci/full semaphores` does so in every process, with an LMDB that uses semaphores as it does there.
"""

import select
import sys
from importlib.machinery import PathFinder


class _Finder:
    """Changes `sys.platform` only while the platform layer is imported. The standard library would fail."""

    @staticmethod
    def find_spec(name, path, target=None):
        if name != "streamlog.runtime.platform":
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_as_on_macos(module):
            real, sys.platform = sys.platform, "darwin"
            try:
                execute(module)
            finally:
                sys.platform = real

        spec.loader.exec_module = execute_as_on_macos
        return spec


sys.meta_path.insert(0, _Finder)
vars(select).pop("epoll", None)
