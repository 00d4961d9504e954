"""The package and the project metadata have the same version."""

import re
from pathlib import Path

import streamlog
from streamlog.version import VERSION


def test_package_version_matches_pyproject() -> None:
    assert streamlog.__version__ == VERSION
    project = (Path(__file__).parent.parent / "pyproject.toml").read_text()
    static = re.search(r'^version = "([^"]+)"', project, re.M)
    assert (
        static.group(1) == VERSION if static else "version" in project and "streamlog/version.py" in project
    )


def test_version_has_a_valid_format() -> None:
    assert re.fullmatch(r"\d+\.\d+(\.\d+)?([ab]|rc|\.dev|\.post)?\d*", VERSION)


def test_changelog_begins_with_this_version() -> None:
    changelog = (Path(__file__).parent.parent / "CHANGELOG.md").read_text()
    newest = re.findall(r"^## (\S+)", changelog, re.M)[0]
    assert newest == ("Unreleased" if ".dev" in VERSION else VERSION)
