"""Fixtures that load the examples by path, as standalone files outside the package."""

import importlib.util
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from tests.support.named_warnings import warnings_as_errors

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(autouse=True)
def no_warnings() -> Iterator[None]:
    """Fail a test whose example causes a named warning."""
    with warnings_as_errors():
        yield


@pytest.fixture
def example(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """The example that matches the test module, such as examples/news_feed.py for test_news_feed.py."""
    monkeypatch.syspath_prepend(ROOT / "examples")  # like a script, an example may import its sibling files
    name = request.module.__name__.rpartition(".")[2].removeprefix("test_")
    spec = importlib.util.spec_from_file_location(name, ROOT / "examples" / f"{name}.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module  # msgspec looks up annotations by the module's name
    try:
        spec.loader.exec_module(module)
        yield module
    finally:
        del sys.modules[name]
