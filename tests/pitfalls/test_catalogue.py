"""The catalogue declares exactly the warnings that the package can log."""

import re
from pathlib import Path

import pytest

import streamlog
from streamlog.pitfalls.catalogue import _DECLARED, PITFALLS

PACKAGE = Path(streamlog.__file__).parent
SOURCE = "\n".join(
    path.read_text() for path in PACKAGE.rglob("*.py") if path != PACKAGE / "pitfalls/catalogue.py"
)


def test_names_are_unique():
    assert len(_DECLARED) == len(PITFALLS)


@pytest.mark.parametrize("pitfall", PITFALLS.values(), ids=list(PITFALLS))
def test_declaration_is_complete_and_used(pitfall):
    assert re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)+", pitfall.name)
    assert pitfall.explanation.endswith(".") and pitfall.remedy.endswith(".")
    assert f'"{pitfall.name}"' in SOURCE


def test_every_name_in_the_package_is_declared():
    used = set(re.findall(r'pitfalls\.(?:warn|record|describe|is_ignored)\(\s*"([^"]+)"', SOURCE))
    assert used <= set(PITFALLS)
