"""In examples/news_feed.py, every reader receives all stories, regardless of when it joins."""

import gzip
from pathlib import Path
from types import ModuleType

import pytest


def test_sample(example: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    assert example.main([]) == 0
    output = capsys.readouterr().out.splitlines()
    assert output[0] == "3 publishers sent 600 stories"
    assert output[2] == "carol joined with 600 unread"
    assert [line.split()[:3] for line in output[3:6]] == [
        [name, "read", "600"] for name in ("alice", "bob", "carol")
    ]
    assert len({line.split()[-1] for line in output[3:6]}) == 1
    assert output[-1] == "all readers received the same stories"


def test_sections_are_read_in_the_order_they_were_published(example: ModuleType, tmp_path: Path) -> None:
    """The digest depends on the order of the stories."""
    forward = {"a": [f"story {n}" for n in range(120)], "b": ["x", "y"]}
    backward = {**forward, "a": forward["a"][::-1]}
    [one], [other] = (
        {r.digest for r in example.run(s, str(tmp_path / str(n)))} for n, s in enumerate((forward, backward))
    )
    assert one != other


def test_readers_resume_from_their_offsets(example: ModuleType, tmp_path: Path) -> None:
    sections, data = {"a": [f"story {n}" for n in range(60)]}, str(tmp_path / "data")
    for _ in range(2):
        summaries = example.run(sections, data)
        assert [summary.stories for summary in summaries] == [60, 60, 60]


def test_files_are_sections(example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "one.txt").write_text("first\nsecond\n")
    (tmp_path / "two.txt").write_text("third\n")
    assert example.main([str(tmp_path / "one.txt"), str(tmp_path / "two.txt")]) == 0
    assert "2 publishers sent 3 stories" in capsys.readouterr().out


def test_sections_are_distinguished_by_path(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The files can be compressed, or have a byte order mark, Windows line endings and blank lines."""
    old, new, compressed = tmp_path / "2024/sports.txt", tmp_path / "2025/sports.txt", tmp_path / "sports.gz"
    for file, content in (
        (old, b"a\r\nb\r\n\r\n"),
        (new, "c\nä\n".encode("utf-8-sig")),
        (compressed, gzip.compress(b"d\n")),
    ):
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(content)
    assert example.read_stories(old) == ["a", "b"] and example.read_stories(new) == ["c", "ä"]
    assert example.main([str(old), str(new), str(compressed), f"{tmp_path}/2024/../sports.gz"]) == 0
    output = capsys.readouterr().out
    assert "3 publishers sent 5 stories" in output and "5 stories in 3 sections" in output


def test_oversized_story_is_reported(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    long = tmp_path / "long.txt"
    long.write_text("x" * 2_000_000)
    assert example.main([str(long)]) == 1
    assert "larger than max_request_size" in capsys.readouterr().err


def test_missing_file_is_a_usage_error(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as raised:
        example.main([str(tmp_path / "nowhere")])
    assert (
        raised.value.code == 2
        and f"no such file or directory: {tmp_path / 'nowhere'}" in capsys.readouterr().err
    )
