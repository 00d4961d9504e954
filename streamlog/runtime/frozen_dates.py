"""Keep the real `date` and `datetime` classes in streamlog's modules while freezegun is active.

freezegun replaces them with subclasses in every module. Code that dispatches on a value's exact class would then not
recognize real dates, and a module that is first imported meanwhile would keep the subclasses in its tables for good.
streamlog never gets the time from these classes, so it loses nothing.
"""

from __future__ import annotations

import sys
from collections import UserDict
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any


def real_class(value: Any) -> Any:
    """Return the class that one of freezegun's replaces, or else the argument."""
    return value.__base__ if isinstance(value, type) and value.__module__ == "freezegun.api" else value


class _ProtectedModule(ModuleType):
    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, real_class(value))


class _Namespace(UserDict[str, Any]):
    """The globals of a module while it is being executed."""

    def __setitem__(self, name: str, value: object) -> None:
        self.data[name] = real_class(value)


class _Loader(SourceFileLoader):
    """The importer of streamlog's modules during a freeze."""

    @classmethod
    def find_spec(cls, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.startswith("streamlog.") else None
        if spec is None or type(spec.loader) is not SourceFileLoader:
            return None
        spec.loader = cls(name, spec.loader.path)
        return spec

    def exec_module(self, module: ModuleType) -> None:
        namespace = _Namespace()
        namespace.data = vars(module)
        exec(self.get_code(self.name) or "", namespace.data, namespace)


def protect_modules() -> None:
    """Protect the modules that are loaded, which freezegun may have reached already, and those that will be."""
    for name, module in list(sys.modules.items()):
        if name.startswith("streamlog.") and type(module) is ModuleType:
            names = vars(module)
            if classes := {own: real_class(names[own]) for own in names.keys() & {"date", "datetime"}}:
                module.__class__ = _ProtectedModule
                names.update(classes)
    if _Loader not in sys.meta_path:
        sys.meta_path = [_Loader, *sys.meta_path]


def restore_imports() -> None:
    """Import modules normally again. The list is replaced, because another thread may be iterating over it."""
    sys.meta_path = [finder for finder in sys.meta_path if finder is not _Loader]
