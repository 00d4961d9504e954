"""Run every example in README.md and docs/, and check that it prints the output shown.

    ```python     Blocks under the same heading run in order and share a namespace and a directory.
    ```console    Bash runs each line that starts with `$ `, with `streamlog` on the PATH. Other lines are output.
    ```text       Directly after a python block, this is its expected output. `...` matches anything.
    <!-- not run: REASON -->     Skips the next block.
    <!-- walkthrough -->         All later blocks of the page run in order, whatever their headings.
    <!-- background -->          The next block's commands keep running. The test waits for the output shown.
    <!-- eventually -->          The next block's commands are repeated until they print the output shown.
    <!-- Ctrl-C: WORD -->        Interrupts the background command that contains the word.
    <!-- warns: NAME -->         The section causes this named warning. Any other one fails the test.

A python block that starts with `# NAME.py` is saved as that file instead of being run, and one that starts
with `# NAME.py, continued` is appended to it. Any other that defines `test_` functions is also run with pytest.
A bash block that starts with `# NAME.sh` is saved too.
"""

from pathlib import Path

import pytest

from tests.docs.snippets import (
    ROOT,
    Section,
    run_section,
    sections,
)

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]


MISS_A_RECORD = (
    "import streamlog; c = streamlog.open(':memory:'); t = c.create_topic('t'); g = c.consumer_group('g', [t]); "
    "g.reset_offsets(); t.write(b''); t.write(b''); t[0].delete_records(1); g.run(id, stop_at_end=True)"
)
ALL = [section for page in PAGES for section in sections(str(page.relative_to(ROOT)), page.read_text())]


@pytest.mark.parametrize("section", ALL, ids=[section.name for section in ALL])
@pytest.mark.filterwarnings("error")
def test_snippets(section: Section, tmp_path: Path) -> None:
    import signal

    before = signal.getsignal(signal.SIGTERM)
    try:
        run_section(section, tmp_path)
    finally:
        signal.signal(signal.SIGTERM, before)


def test_there_are_snippets() -> None:
    guides = {str(page.relative_to(ROOT)) for page in ROOT.glob("docs/how-to/*.md")}
    expected = {
        "README.md",
        "docs/index.md",
        "docs/tutorial.md",
        "docs/guide.md",
        "docs/command-line.md",
        *guides,
    }
    assert expected <= {section.page for section in ALL}
    assert sum(len(section.blocks) for section in ALL) > 25


@pytest.mark.parametrize(
    "text",
    [
        "```python\nprint(1)\n```\n\n```text\n2\n```\n",
        "```python\nraise RuntimeError\n```\n",
        "```python\nimport streamlog\nstreamlog.open('/proc/nowhere')\n```\n",
        "```python\ndef test_it():\n    assert False\n```\n",
        "```console\n$ echo one\ntwo\n```\n",
        "```console\n$ echo one\n$ true\n```\n",
        "```console\n$ false\n```\n",
        f"```python\n{MISS_A_RECORD}\n```\n",
        f'```console\n$ python -c "{MISS_A_RECORD}"\n```\n',
        "<!-- warns: records-missed -->\n```python\nx = 1\n```\n",
        "```python\n# one.py\nprint(1)\n```\n```console\n$ python one.py\n2\n```\n",
        "<!-- background -->\n```console\n$ echo up\nup\n```\n```console\n$ false\n```\n",
        "```python\nx = 1\n```\n# Other\n```python\nx\n```\n",
    ],
)
def test_incorrect_snippet_fails(text: str, tmp_path: Path) -> None:
    with pytest.raises((AssertionError, RuntimeError, NameError, OSError)):
        for number, section in enumerate(sections("page.md", text)):
            (tmp_path / str(number)).mkdir()
            run_section(section, tmp_path / str(number))


@pytest.mark.parametrize(
    "text",
    [
        "# A\n```python\nx = 1\n```\n```python\nprint(x)\n```\n\n```text\n1\n```\n",
        "```python\nprint('at', 1700000000000)\n```\n```text\nat ...\n```\n",
        f'<!-- warns: records-missed -->\n```console\n$ python -c "{MISS_A_RECORD}"\n```\n',
        "```console\n$ streamlog --version\nstreamlog ...\n```\n",
        "```python\nprint(1)\n```\nbut never\n```text\n2\n```\n",
    ],
)
def test_correct_snippet_passes(text: str, tmp_path: Path) -> None:
    [section] = sections("page.md", text)
    run_section(section, tmp_path)


def test_skipped_snippet_needs_a_reason() -> None:
    assert sections("page.md", "<!-- not run: needs a network -->\n```python\n1/0\n```\n") == []
    with pytest.raises(ValueError, match="needs a reason"):
        sections("page.md", "<!-- not run: -->\n```python\n1/0\n```\n")
    with pytest.raises(ValueError, match="unknown language"):
        sections("page.md", "```py\n1/0\n```\n")
