"""Shield streamlog's modules from freezegun, which reads every attribute of every module.

Reading a `lazy` name imports its module, so each freeze would load more of the package and its extras.

freezegun also replaces `date` and `datetime` with subclasses. Code that dispatches on a value's exact class would
then not recognize real dates, and a module that is first imported meanwhile would keep the subclasses in its tables
for good. streamlog never gets the time from these classes, so it loses nothing.
"""

import sys
from types import LazyImportType, ModuleType
from typing import Any


def real_class(value: Any) -> Any:
    """Return the class that one of freezegun's replaces, or else the argument."""
    return value.__base__ if isinstance(value, type) and value.__module__ == "freezegun.api" else value


class _ProtectedModule(ModuleType):
    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, real_class(value))

    def __dir__(self) -> list[str]:
        names = vars(self)
        public = names.get("__all__", ())
        return [
            name
            for name in super().__dir__()
            if name in public or type(names.get(name)) is not LazyImportType
        ]


def protect_modules() -> None:
    """Protect the modules that are loaded, which freezegun may have reached already."""
    for name, module in list(sys.modules.items()):
        if name.startswith("streamlog.") and type(module) is ModuleType:
            names = vars(module)
            module.__class__ = _ProtectedModule
            names.update({own: real_class(names[own]) for own in names.keys() & {"date", "datetime"}})
