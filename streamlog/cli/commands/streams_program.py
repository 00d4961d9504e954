"""Import a Python program as a module and find the `Streams` objects at its top level."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

from streamlog.backends.local.opening import share_by_default
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.opening import is_url
from streamlog.client.services.internals import backend_of
from streamlog.streams import Streams


class _StopImport(BaseException):
    """Stops the import when the program calls `run()`. Its applications are fully defined by then."""


@contextmanager
def applications(path: str, location: str) -> Iterator[list[Streams]]:
    """Yield the applications of a program, and close their clusters afterwards.

    The program chooses its cluster. If `location`, the value of `--dir`, is a URL, it must be the same one.
    Directories are shared, even if the program opens them without `shared=True`.
    """
    with share_by_default():
        found = _find_applications(path)
        try:
            for app in found:
                _check_url(app, path, location)
            yield found
        finally:
            for app in found:
                app.cluster.close()


def _find_applications(path: str) -> list[Streams]:
    file = Path(path)
    if not file.is_file():
        raise CommandError(f"no such file: {path}; specify a Python file that creates a Streams object")
    found = applications_in(import_program(file))
    if not found:
        raise CommandError(
            f"{path} has no Streams object at its top level; define one, such as app = "
            "streamlog.Streams('data/', 'shop')"
        )
    for app in found:
        if app.cluster.closed:
            raise CommandError(
                f"the cluster of application {app.name!r} is closed at the end of {path}; pass the "
                "directory to Streams(...), or open the cluster without `with`"
            )
    return found


def _check_url(app: Streams, path: str, url: str) -> None:
    used = backend_of(app.cluster).directory.location
    if is_url(url) and used != url.rstrip("/"):
        raise UsageError(
            f"application {app.name!r} uses {used}, and --dir cannot change that; pass the URL in {path}: "
            f"Streams(streamlog.connect({url!r}), {app.name!r})"
        )


def applications_in(module: object) -> list[Streams]:
    """Return the applications at the top level of a module."""
    return list({id(app): app for app in vars(module).values() if isinstance(app, Streams)}.values())


def import_program(file: Path) -> Any:
    """Import a file, up to the point at which it runs an application."""
    name = file.stem if file.stem.isidentifier() and file.stem not in sys.modules else "streams_program"
    spec = spec_from_file_location(name, file)
    if spec is None or spec.loader is None:
        raise CommandError(f"{file} is not a Python file: expected a name ending in .py")
    module = module_from_spec(spec)
    sys.modules[name] = module  # type annotations are resolved through sys.modules
    sys.path.insert(0, str(file.resolve().parent))  # as for `python app.py`
    run, enter = Streams.run, Streams.__enter__

    def stop_import(*_: object, **__: object) -> Any:
        raise _StopImport

    Streams.run = Streams.__enter__ = stop_import  # type: ignore[method-assign]
    try:
        spec.loader.exec_module(module)
    except _StopImport:
        pass
    finally:
        Streams.run, Streams.__enter__ = run, enter  # type: ignore[method-assign]
    return module
