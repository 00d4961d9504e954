"""Public functions carry the names under which users call them."""

import inspect
import pickle
import pydoc
from types import ModuleType

import pytest

import streamlog
import streamlog.aio


@pytest.mark.parametrize("module", [streamlog, streamlog.aio])
def test_exported_functions_have_their_public_names(module: ModuleType) -> None:
    for name in module.__all__:
        function = getattr(module, name)
        if inspect.isfunction(function):
            assert function.__name__ == function.__qualname__ == name
            assert f"\n{name}(" in pydoc.plain(pydoc.render_doc(function))
            assert pickle.loads(pickle.dumps(function)) is function
