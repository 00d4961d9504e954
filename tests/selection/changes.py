"""Choose the test files that a change is most likely to break.

Nearly every test imports the whole package and runs a broker, and many do so in subprocesses. A plugin that follows
imports or coverage, such as pytest-testmon, therefore selects either most of the suite or too little. This module
ranks the files by their distance from the change instead. The nearest always run, and the others fill a time budget.
"""

import re
import subprocess
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

BUDGET = 0.12
"""The share of the suite's duration to fill. Unlike seconds, it does not depend on the recording machine."""
PACKAGE_RULES = {
    "tests/docs/test_reference.py",
    "tests/promises/test_interface.py",
    "tests/static/test_declarations.py",
    "tests/test_private_internals.py",
    "tests/test_tidy.py",
}
"""The tests that inspect every module of the package."""
_IMPORT = re.compile(r"^ *from ([\w.]+) import (\([^)]*|.*)", re.MULTILINE)
_DOTTED_NAME = re.compile(r"\b(?:streamlog|tests|benchmarks)(?:\.\w+)+")


def changed_files(root: Path, base: str) -> list[str]:
    """Return the files that have changed since the checkout branched from `base`, committed or not."""

    def git(*arguments: str) -> str:
        return subprocess.run(
            ["git", *arguments], cwd=root, check=True, capture_output=True, encoding="utf-8"
        ).stdout

    tracked = git("diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--")
    untracked = git("ls-files", "-z", "--others", "--exclude-standard")
    return sorted(filter(None, (tracked + untracked).split("\0")))


def module_name(file: str) -> str:
    return file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def used_modules(file: str, source: str) -> set[str]:
    """Return the dotted names in a file, including those in strings, which subprocesses may import."""
    modules = set(_DOTTED_NAME.findall(source))
    for origin, names in _IMPORT.findall(source):
        if level := len(origin) - len(origin.lstrip(".")):
            origin = ".".join([*file.split("/")[:-level], origin[level:]]).rstrip(".")
        modules |= {origin, *(f"{origin}.{name}" for name in re.findall(r"\w+", names))}
    return modules


class Suite:
    """The test files of a checkout, with their durations and the modules that they use."""

    def __init__(self, root: Path, seconds: dict[str, float]) -> None:
        self._seconds = seconds
        self._sources = {
            file.relative_to(root).as_posix(): file.read_text(encoding="utf-8")
            for file in root.glob("tests/**/*.py")
        }
        self._modules = {file: used_modules(file, source) for file, source in self._sources.items()}

    def select(self, changed: Iterable[str]) -> set[str]:
        """Return the test files to run for the changed files."""
        ranked = sorted(
            (distance, self._seconds[file], file)
            for path in changed
            for distance, files in enumerate(self._by_distance(PurePosixPath(path)))
            for file in files & self._seconds.keys()
        )
        selected: set[str] = set()
        seconds_left = BUDGET * sum(self._seconds.values())
        for distance, seconds, file in ranked:
            if file not in selected and (distance == 0 or seconds <= seconds_left):
                selected.add(file)
                seconds_left -= seconds
        return selected

    def _by_distance(self, path: PurePosixPath) -> list[set[str]]:
        """Return groups of files, nearest to a changed file first. The first group ignores the budget."""
        top = path.parts[0]
        if top == "streamlog":
            return self._near_package_file(path)
        if top == "tests":
            return [{str(path), "tests/test_tidy.py"}, self._users(path), self._nearest_folder(path)]
        if top == "docs" or path.suffix == ".md":
            return [self._below("tests/docs"), self._mentioning(path.name)]
        if top == "examples":
            return [self._below("tests/examples"), self._mentioning(path.stem)]
        return [
            set(),
            self._users(path) | self._mentioning(top.removesuffix(".py")),
            self._below("tests/spec"),
        ]

    def _near_package_file(self, path: PurePosixPath) -> list[set[str]]:
        mirrored = PurePosixPath("tests", *path.parts[1:])
        layer = path.parts[1].removesuffix(".py")
        return [
            {str(mirrored.with_name(f"test_{path.stem}.py")), *PACKAGE_RULES},
            self._nearest_folder(mirrored),
            self._users(path),
            self._below(f"tests/{layer}"),
            self._mentioning(layer) & (self._below("tests/promises") | self._below("tests/spec")),
            self._mentioning(layer),
            self._below("tests/spec"),
        ]

    def _users(self, path: PurePosixPath) -> set[str]:
        """Return the files that use a module, directly or through support modules and fixtures."""
        found: set[str] = set()
        waiting = {str(path)}
        while waiting:
            file = waiting.pop()
            found.add(file)
            if file.endswith("/conftest.py"):
                found |= self._below(file.removesuffix("/conftest.py"))
            name = module_name(file)
            waiting |= {user for user, modules in self._modules.items() if name in modules} - found
        return found

    def _nearest_folder(self, path: PurePosixPath) -> set[str]:
        """Return the test files in the first folder above a path that has any."""
        for folder in map(str, path.parents):
            if files := {file for file in self._seconds if file.rpartition("/")[0] == folder}:
                return files
        return set()

    def _below(self, folder: str) -> set[str]:
        return {file for file in self._seconds if file.startswith(f"{folder}/")}

    def _mentioning(self, word: str) -> set[str]:
        return {file for file, source in self._sources.items() if word in source}
