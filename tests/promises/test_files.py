"""Sources of rotated logs and Parquet sinks resume from the positions that an earlier release stored."""

from pathlib import Path

import pytest

from tests.promises.archives import archives, extract
from tests.promises.connectors import line
from tests.promises.files import LINES_PER_ROUND, LOGS, append_lines, rotate, run_round, sale


@pytest.mark.parametrize("archive", archives("files"), ids=lambda path: path.parent.name)
def test_rotated_logs_and_parquet_files_have_no_gaps_or_duplicates(
    archive: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dataset = pytest.importorskip("pyarrow.dataset")
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    append_lines(2)  # These lines are rotated away before the source reads them.
    rotate()
    lines = [line(number) for number in range(4 * LINES_PER_ROUND)]
    assert run_round(3, sync="off") == dict.fromkeys(LOGS, lines)
    lake = dataset.dataset("lake", partitioning="hive")
    rows = lake.to_table(columns=list(sale(0))).sort_by("id").to_pylist()
    assert rows == [sale(number) for number in (*range(12), *range(18, 24))]
    assert len({fragment.physical_schema for fragment in lake.get_fragments()}) == 1
