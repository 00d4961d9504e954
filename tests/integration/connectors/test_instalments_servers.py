"""Law 7 on PostgreSQL and MariaDB; see `tests/laws/test_instalments.py`."""

import pytest

from streamlog.cli import main
from tests.connectors.conftest import cluster as cluster
from tests.connectors.databases.helpers import run
from tests.integration.connectors.sql_servers import postgresql as postgresql
from tests.integration.connectors.sql_servers import url as url
from tests.laws.cells import cells
from tests.laws.instalments import COLUMNS, CUTS, STRETCHES, Database, check_instalments


@cells(column=COLUMNS, cut=CUTS, stretch=STRETCHES)
def test_parts_give_the_table_of_one_file(
    cluster, url, column, cut, stretch, request, caplog, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    seed = f"{request.config.option.cells_seed} {request.node.name}"
    check_instalments(cluster, column, cut, stretch, Database(url), seed, caplog)


@pytest.mark.parametrize("remedy", [["--columns", "id,answer"], ["--exclude", "q" * 70]])
def test_long_header_has_a_remedy_on_the_command_line(url, tmp_path, capsys, remedy):
    path = tmp_path / "survey.csv"
    path.write_text(f"id,{'q' * 70}\n1,fine\n")
    options = [url, "--format", "csv", "--dir", str(tmp_path / "data")]
    assert main(["connect", str(path), "first", *options]) == 1
    assert remedy[0] in capsys.readouterr().err
    assert main(["connect", str(path), "second", *options, *remedy]) == 0
    assert run(url, 'SELECT id FROM "second"') == [(1,)]
