"""Find the examples of a page and run them. `test_snippets.py` lists the markers that a page can use."""

import contextlib
import io
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from streamlog.backends.local.opening import close_all
from tests.docs.terminals import SECONDS_MAX, Terminals
from tests.support.named_warnings import warnings_as_errors
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[2]

LANGUAGES = {"python", "javascript", "console", "text", "bash", "bat", "mermaid", "ini", "toml", "yaml", ""}

FENCE = re.compile(r"^```(\S*)$")
NOT_RUN = re.compile(r"^<!-- not run:(.*)-->$")
CTRL_C = re.compile(r"^<!-- Ctrl-C: (.+) -->$")
WARNS = re.compile(r"^<!-- warns: ([a-z0-9-]+) -->$")
MODE = re.compile(r"^<!-- (background|eventually) -->$")
FILE = re.compile(r"# (\w+\.(?:py|sh))(, continued)?\n")


class Block(NamedTuple):
    """A fenced block and the number of its first line of content."""

    language: str
    line: int
    text: str
    shown: str | None = None
    """The expected output, from the text block that directly follows."""
    mode: str = ""


class Section(NamedTuple):
    """The blocks under one heading."""

    page: str
    heading: str
    blocks: list[Block]

    @property
    def name(self) -> str:
        return f"{self.page}:{self.heading}"


def sections(page: str, text: str) -> list[Section]:
    """Return the sections that have runnable blocks. Raise ValueError for an invalid fence or marker."""
    parts = [Section(page, "", [])]
    lines = text.splitlines()
    at, skip, mode, is_walkthrough = 0, False, "", False
    python_end = -1  # the closing line of the last python block, or -1 once other content has followed it
    while at < len(lines):
        line = lines[at]
        marker, fence = NOT_RUN.match(line), FENCE.match(line)
        if line.startswith("```") and fence is None:
            raise ValueError(f"{page}:{at + 1}: unexpected text after the fence's language: {line}")
        if fence is None:
            if marker:
                if not marker[1].strip():
                    raise ValueError(f"{page}:{at + 1}: the 'not run' marker needs a reason")
                skip = True
            elif line == "<!-- walkthrough -->":
                is_walkthrough = True
            elif chosen := MODE.match(line):
                mode = chosen[1]
            elif interrupt := CTRL_C.match(line):
                parts[-1].blocks.append(Block("Ctrl-C", at + 1, interrupt[1]))
            elif warning := WARNS.match(line):
                parts[-1].blocks.append(Block("warns", at + 1, warning[1]))
            elif line.startswith("#") and not is_walkthrough:
                parts.append(Section(page, line.lstrip("# "), []))
            if line and not marker:
                python_end = -1
            at += 1
            continue
        end = lines.index("```", at + 1)
        block = Block(fence[1], at + 2, "\n".join(lines[at + 1 : end]) + "\n", mode=mode)
        mode = ""
        if block.language not in LANGUAGES:
            raise ValueError(f"{page}:{at + 1}: unknown language {block.language!r}")
        blocks = parts[-1].blocks
        if skip:
            skip = False
        elif block.language == "text" and python_end >= 0:
            blocks[-1] = blocks[-1]._replace(shown=block.text)
        elif block.language in ("python", "console") or FILE.match(block.text):
            blocks.append(block)
        python_end = end if block.language == "python" and blocks and blocks[-1] is block else -1
        at = end + 1
    return [section for section in parts if section.blocks]


def matches(shown: str, printed: str) -> bool:
    """Return whether the output matches the page. `...` and the spaces around it match anything."""
    pattern = ".*?".join(re.escape(part) for part in re.split(r" *\.\.\. *", shown.rstrip("\n")))
    return re.fullmatch(pattern, printed.rstrip("\n"), re.DOTALL) is not None


def check_output(where: str, shown: str, printed: str) -> None:
    assert matches(shown, printed), f"{where} shows\n{shown}\nbut the actual output is\n{printed}"


def run_python(section: Section, block: Block, namespace: dict[str, Any]) -> None:
    where = f"{section.page}:{block.line}"
    code = compile("\n" * (block.line - 1) + block.text, str(ROOT / section.page), "exec")
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed):
        try:
            exec(code, namespace)
        except SystemExit as end:  # the example called sys.exit()
            assert not end.code, f"{where} exited with {end.code!r}"
    if block.shown is not None:
        check_output(where, block.shown, printed.getvalue())
    if re.search(r"^def test_", block.text, re.MULTILINE):
        Path("test_snippet.py").write_text(block.text)
        arguments = ["-q", "-p", "pytest_streamlog", "-p", "no:cacheprovider", "test_snippet.py"]
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *arguments], capture_output=True, text=True, timeout=60
        )
        assert done.returncode == 0, f"{where}\n{done.stdout}{done.stderr}"


def commands(block: Block) -> Iterator[tuple[int, str, str]]:
    """Yield the line number, text and expected output of each command."""
    line, command, shown = 0, "", ""
    for number, text in enumerate(block.text.splitlines(), block.line):
        if text.startswith("$ "):
            if command:
                yield line, command, shown
            line, command, shown = number, text[2:], ""
        else:
            shown += text + "\n"
    if command:
        yield line, command, shown


def start_command(where: str, command: str, shown: str, terminals: Terminals) -> None:
    log = terminals.start(command)
    until(
        lambda: matches(shown.rstrip("\n") + "...", log.read_text()),
        lambda: f"{where} shows\n{shown}\nbut the actual output is\n{log.read_text()}",
        SECONDS_MAX,
    )


def run_console(section: Section, block: Block, terminals: Terminals) -> None:
    for line, command, shown in commands(block):
        where, shown = f"{section.page}:{line} $ {command}", terminals.with_free_ports(shown)
        if block.mode == "background":
            start_command(where, command, shown, terminals)
            continue
        deadline = time.monotonic() + SECONDS_MAX
        done = terminals.run(command)
        while block.mode == "eventually" and not matches(shown, done.stdout) and time.monotonic() < deadline:
            done = terminals.run(command)
        assert done.returncode == 0, f"{where}\n{done.stdout}{done.stderr}"
        check_output(where, shown, done.stdout)


def run_section(section: Section, directory: Path) -> None:
    """Run a section's blocks in a new directory. Any named warning that the page does not expect is an error."""
    with warnings_as_errors(*(block.text for block in section.blocks if block.language == "warns")):
        run_blocks(section, directory)


def run_blocks(section: Section, directory: Path) -> None:
    terminals = Terminals(directory / "tools")
    workdir = directory / "place"
    workdir.mkdir()
    before = Path.cwd()
    os.chdir(workdir)
    name = f"snippet_{re.sub(r'[^a-z]+', '_', section.name.lower())}"
    module = type(sys)(name)
    sys.modules[name] = module  # dataclasses and msgspec look up annotations there
    try:
        for block in section.blocks:
            if block.language == "warns":
                continue
            if block.language == "Ctrl-C":
                terminals.interrupt(block.text)
            elif block.language == "console":
                run_console(section, block, terminals)
            elif named := FILE.match(block.text):
                with open(named[1], "a" if named[2] else "w") as file:
                    file.write(block.text)
            else:
                run_python(section, block, module.__dict__)
    finally:
        terminals.close()
        close_all()
        os.chdir(before)
        del sys.modules[name]
