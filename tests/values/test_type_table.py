"""Each logical type, as a key and as a value, from each format through each path.

`logical_types` has the rows, `oracles` the formats, `paths` the columns and `inexact` the exceptions. The paths
that need a database server are in tests/integration/connectors.

A path that starts an application, a query or a sink for each cell has a share of its cells in the default run,
and the others under `-m long`.
"""

from pathlib import Path

import pytest

from tests.values.cells import bench_in, check
from tests.values.inexact import INEXACT
from tests.values.oracles import SAMPLES
from tests.values.paths import PATHS

LOCAL = [path for path in PATHS if path not in ("postgresql", "mariadb")]
QUICK = ("consumer", "pull_query", "pull_groups", "arrow", "sql_arrow", "pandas", "console")
SLOW = [path for path in LOCAL if path not in QUICK]


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with bench_in(tmp_path_factory.mktemp("types")) as started:
        yield started


def share(path):
    """Return the samples of a path in the default run. Each sample is in the share of one slow path."""
    return SAMPLES if path in QUICK else SAMPLES[SLOW.index(path) :: len(SLOW)]


@pytest.mark.parametrize("path", LOCAL)
def test_cells(bench, path):
    check(bench, share(path), path)


@pytest.mark.long
@pytest.mark.parametrize("path", SLOW)
def test_other_cells(bench, path):
    check(bench, [sample for sample in SAMPLES if sample not in share(path)], path)


def test_registered_string_key_with_a_control_character_is_not_reported_as_binary(tmp_path):
    with bench_in(tmp_path) as bench:
        check(bench, [sample for sample in SAMPLES if sample.type == "nul_character"], "sqlite")


def test_decimal_that_a_stream_reads_from_a_string_is_written_as_one(tmp_path):
    with bench_in(tmp_path) as bench:
        check(bench, [sample for sample in SAMPLES if sample.type == "wide_decimal"], "streams_output")


def test_manual_has_each_error_and_warning():
    manual = (Path(__file__).parents[2] / "docs" / "schema-types.md").read_text()
    assert [entry for entry in INEXACT if entry.message and f"| `{entry.message}` |" not in manual] == []
