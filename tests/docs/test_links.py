"""Check that links resolve, that files named in the docs exist, and that the README leads to every page."""

import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = [
    *(ROOT / name for name in ("README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md")),
    *sorted((ROOT / "docs").rglob("*.md")),
]
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
CODE = re.compile(r"`([^`\n]+)`")


def without_code(text: str) -> str:
    return re.sub(r"^```.*?^```$", "", text, flags=re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> set[str]:
    """Return the page's anchors: GitHub's slugs for its headings, and explicit IDs."""
    text = page.read_text()
    headings = re.findall(r"^#+ (.*)$", without_code(text), re.MULTILINE)
    slugs = {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return slugs | set(re.findall(r'<a id="([^"]+)">', text))


@cache
def file_names() -> set[str]:
    folders = ("streamlog", "tests", "docs", "examples", "benchmarks")
    return {
        path.name
        for path in [*ROOT.glob("*.py"), *(file for name in folders for file in (ROOT / name).rglob("*.py"))]
    }


def broken_links(page: Path) -> list[str]:
    broken = []
    for link in LINK.findall(without_code(page.read_text())):
        if link.startswith(("http://", "https://")):
            continue
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.exists():
            broken.append(f"{link}: no such file")
        elif anchor and anchor not in anchors(target):
            broken.append(f"{link}: no such heading")
    return broken


@pytest.mark.parametrize("page", PAGES, ids=[str(page.relative_to(ROOT)) for page in PAGES])
def test_links_resolve(page: Path) -> None:
    assert broken_links(page) == []


@pytest.mark.parametrize("page", PAGES, ids=[str(page.relative_to(ROOT)) for page in PAGES])
def test_files_named_in_code_exist(page: Path) -> None:
    """Check paths in inline code, such as `examples/news_feed.py` and `tests/spec/`."""
    missing = []
    for code in CODE.findall(without_code(page.read_text())):
        if re.fullmatch(
            r"(\w+/)+[\w*]+\.(py|md|toml)|((tests|docs|examples|streamlog|core|storage|broker|client|cli)/)(\w+/)*",
            code,
        ):
            candidates = [ROOT / code, ROOT / "streamlog" / code]
            if not any(list(candidate.parent.glob(candidate.name)) for candidate in candidates):
                missing.append(code)
    assert missing == []


@pytest.mark.parametrize("page", PAGES, ids=[str(page.relative_to(ROOT)) for page in PAGES])
def test_files_named_without_their_folder_exist(page: Path) -> None:
    """Check that a bare file name such as `turn.py` exists somewhere in the project."""
    named = set(re.findall(r"`(\w+\.py)`", without_code(page.read_text())))
    written_by_the_reader = set(re.findall(r"^# (\w+\.py)$", page.read_text(), re.MULTILINE))
    assert sorted(named - file_names() - written_by_the_reader) == []


def test_every_page_can_be_reached_from_the_readme() -> None:
    seen: set[Path] = set()
    waiting = [ROOT / "README.md"]
    while waiting:
        page = waiting.pop()
        if page in seen or not page.is_file():
            continue
        seen.add(page)
        if page.suffix == ".md":
            waiting += [
                (page.parent / link.partition("#")[0]).resolve() for link in LINK.findall(page.read_text())
            ]
    assert [page for page in PAGES if page not in seen] == []


def test_every_page_is_in_the_navigation_of_the_site() -> None:
    """Zensical reports neither a page that the navigation omits nor an entry without a page."""
    navigation = (ROOT / "mkdocs.yml").read_text().partition("\nnav:\n")[2]
    listed = {
        ROOT / (name.removeprefix("repository/") if name.startswith("repository/") else f"docs/{name}")
        for name in re.findall(r"\S+\.md$", navigation, re.MULTILINE)
    }
    assert listed ^ set(PAGES) == {ROOT / "README.md"}


def test_pages_named_in_the_code_exist() -> None:
    """Check the pages that error messages and docstrings refer to."""
    folders = ("streamlog", "tests", "examples", "benchmarks")
    sources = [
        ROOT / "pytest_streamlog.py",
        *(path for name in folders for path in (ROOT / name).rglob("*.py")),
    ]
    named = {
        page: source
        for source in sources
        for page in re.findall(r"\bdocs/[\w/-]+\.md\b", source.read_text(encoding="utf-8"))
    }
    assert len(named) > 3
    assert [(page, str(source)) for page, source in named.items() if not (ROOT / page).is_file()] == []


def test_sections_named_in_the_package_exist() -> None:
    code = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "streamlog").rglob("*.py"))
    named = re.findall(r"\bdocs/([\w/-]+\.md)#([\w-]+)", code)
    for heading, name in re.findall(r'"([\w ]+)" in docs/([\w/-]+\.md)', code):
        named.append((name, heading.lower().replace(" ", "-")))
    assert named
    assert [(name, slug) for name, slug in named if slug not in anchors(DOCS / name)] == []


def test_broken_link_is_detected(tmp_path: Path) -> None:
    (tmp_path / "other.md").write_text("# A heading, with `code`\n")
    page = tmp_path / "page.md"
    page.write_text(
        "[a](other.md#a-heading-with-code) [b](other.md#nothing) [c](gone.md) [d](#here)\n"
        "# Here\n```\n[e](no.md)\n```\n"
    )
    assert broken_links(page) == ["other.md#nothing: no such heading", "gone.md: no such file"]


# -- the README's two commands -----------------------------------------------------------------------------


def test_pages_install_from_the_root_of_a_clone() -> None:
    """The project is not on PyPI, where `streamlog` is unrelated, and a clone can have any name."""
    for page in PAGES:
        assert not re.search(r"pip install (-\S+ )*['\"]?(\./)?streamlog", page.read_text()), page


def test_installation_page_lists_every_extra() -> None:
    declared = (ROOT / "pyproject.toml").read_text().split("[project.optional-dependencies]")[1]
    extras = re.findall(r"^(\w+) =", declared.split("\n[")[0], re.MULTILINE)
    cells = re.findall(r"^\| (`.*?) \|", (ROOT / "docs/installation.md").read_text(), re.MULTILINE)
    assert sorted(CODE.findall(" ".join(cells))) == sorted(extras)


def test_readme_has_the_demo_and_test_commands() -> None:
    """Check that the commands are the first two bash blocks, which `.ci/readme` runs."""
    readme = (ROOT / "README.md").read_text()
    blocks = re.findall(r"^```bash\n(.*?)^```$", readme, re.MULTILINE | re.DOTALL)
    assert (
        blocks[0]
        == "python -m venv .venv && . .venv/bin/activate && pip install '.[cli]' && streamlog demo\n"
    )
    assert blocks[1] == "pip install '.[cli,test]' && pytest\n"
    assert re.search(r"^\.ci/readme ", (ROOT / ".ci" / "run").read_text(), re.MULTILINE)
