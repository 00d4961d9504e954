"""Run documentation examples through the listener and on Apache Kafka, and check their output.

This covers the README's first program and the examples in docs/ that read their URL from LOGS. `tests/docs`
runs the same examples in process.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import streamlog
from tests.docs.snippets import ROOT, Section, run_section, sections

PROGRAMS = [
    section
    for page in ("docs/kafka.md", "docs/asyncio.md")
    for section in sections(page, (ROOT / page).read_text())
    if any('"LOGS"' in block.text for block in section.blocks)
]


@pytest.fixture(params=["through the listener", "on Apache Kafka"])
def elsewhere(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yield the kafka:// URL of a listener or of a real Kafka broker."""
    monkeypatch.setattr("tests.docs.snippets.close_all", lambda: None)  # keep other clusters open
    if request.param == "on Apache Kafka":
        yield request.getfixturevalue("url")
        return
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`: pip install -e '.[kafka]'")
    with streamlog.open(":memory:", sync="off") as cluster:
        yield f"kafka://{cluster.listen().bootstrap_servers}"


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.heading)
def test_documentation_example_runs_over_the_kafka_protocol(
    elsewhere: str, program: Section, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGS", elsewhere)
    run_section(program, tmp_path)
    assert not (tmp_path / "place" / "streamlog-data").exists(), "it ran in process"


def test_readme_example_runs_over_the_kafka_protocol(elsewhere: str, name: str, tmp_path: Path) -> None:
    """Run it with a kafka:// URL and unique names, because other tests share the broker."""
    readme = sections("README.md", (ROOT / "README.md").read_text())
    [program] = [section for section in readme if section.heading == "Build an application"]
    first = program.blocks[0]
    assert first.shown is not None and first.text.count('streamlog.open("streamlog-data/")') == 1
    text = first.text.replace('streamlog.open("streamlog-data/")', f'streamlog.connect("{elsewhere}")')
    text = text.replace('"orders"', f'"{name}"').replace('"billing"', f'"{name}"')
    text = text.replace('"prices"', f'"{name}-prices"')
    run_section(program._replace(blocks=[first._replace(text=text)]), tmp_path)
    assert not (tmp_path / "place" / "streamlog-data").exists(), "it ran in process"


def test_tutorial_runs_with_only_its_url_changed(another_url: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("tests.docs.snippets.close_all", lambda: None)
    another_url = another_url.replace("127.0.0.1", "localhost")  # the runner replaces the ports of 127.0.0.1
    text = (ROOT / "docs/tutorial.md").read_text()
    assert text.count('"streamlog-data"') == 1
    text = text.replace('"streamlog-data"', f'"{another_url}"')
    # The tutorial gives this replacement for `transact`.
    text = text.replace("transaction.write(orders, ", "orders.write(").replace(
        "transaction.schedule(jobs, ", "jobs.schedule("
    )
    text = text.replace("cluster.transact(order_with_reminder)", "order_with_reminder(None)")
    text = re.sub(r"(?m)^\$ streamlog .*", rf"\g<0> --dir {another_url}", text)
    (section,) = sections("tutorial.md", text)
    run_section(section, tmp_path)
