"""The commands after a database server has got another address."""

import pytest

from tests.cli.conftest import cli, store
from tests.connectors.databases.helpers import run
from tests.integration.connectors.sql_servers import postgresql, url

__all__ = ["cli", "postgresql", "store", "url"]


def moved(url):
    assert "127.0.0.1" in url
    return url.replace("127.0.0.1", "localhost")


@pytest.mark.parametrize("option", ["--replace", "--append"])
@pytest.mark.parametrize(
    ("key", "flags"),
    [("PRIMARY KEY", ()), ("", ()), ("PRIMARY KEY", ("--poll", "id")), ("", ("--poll", "id"))],
)
def test_source_stops_before_it_repeats_rows(cli, url, key, flags, option):
    def rows():
        return sorted(row["id"] for row in cli("sql", "SELECT id FROM t", "--json").json)

    cli("topics", "create", "t", "--partitions", "2")
    run(url, f"CREATE TABLE t (id INT {key})", "INSERT INTO t VALUES (1), (2), (3)")
    assert cli("connect", url, "t", *flags).code == 0
    run(url, "DELETE FROM t WHERE id = 2", "INSERT INTO t VALUES (4)")
    result = cli("connect", moved(url), "t", *flags)
    assert result.code == 1 and "--replace" in result.err and "--append" in result.err
    assert rows() == [1, 2, 3]
    [status] = cli("connect", moved(url), "t", *flags, option, "--json").json
    if option == "--append":
        assert rows() == [1, 1, 2, 3, 3, 4]
    else:
        assert (status["records"], rows()) == ((1, [1, 2, 3, 4]) if flags else (2, [1, 3, 4]))
    assert cli("connect", moved(url), "t", *flags).text.startswith("copied 0 records")


@pytest.mark.parametrize("is_deleted", [False, True])
def test_sink_continues_at_the_position_in_its_target(cli, url, is_deleted):
    cli("topics", "create", "t", "--partitions", "2")
    for number, address in enumerate([url, moved(url), moved(url), url]):
        assert cli("produce", "t", stdin=b'{"n": %d}\n' % number).code == 0
        [status] = cli("connect", "t", address, "--json").json
        assert status["records"] == 1
        if is_deleted:
            assert cli("connect", "delete", status["name"]).code == 0
    assert [n for (n,) in run(url, "SELECT n FROM t ORDER BY n")] == [0, 1, 2, 3]


def test_sink_does_not_start_over_while_its_target_is_unavailable(cli, url):
    cli("produce", "t", "--create", stdin=b'{"n": 1}\n')
    assert cli("connect", "t", url).code == 0
    cli("connect", "t", f"{moved(url)}_missing").failed(1, "cannot write to")
