"""Running `streamlog connect` again with other paths, after a move, and after `reset` or `delete`."""

import gzip
import os
import shutil
import sqlite3
from contextlib import closing, nullcontext
from pathlib import Path

import pytest

import streamlog
from streamlog import connectors
from streamlog.errors import ConnectorError, IllegalStateError
from tests.support import waiting

pytest.importorskip("sqlalchemy")


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project" / "sales").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    append("sales/january.csv", "id\n1\n2\n")
    append("sales/february.csv", "id\n3\n")


@pytest.fixture
def store():
    return "data"


@pytest.fixture
def copy(cli):
    def run(*words):
        result = cli("connect", *(word.format(Path.cwd().as_posix()) for word in words), "--json")
        assert (result.code, result.err) == (0, ""), result.err
        return sum(status["records"] for status in result.json)

    return run


def append(path, text):
    with open(path, "a", newline="") as file:
        file.write(text)


def relocate(how):
    os.chdir("..")
    how("project", "elsewhere")
    os.chdir("elsewhere")


@pytest.mark.parametrize("all_files", ["sales/*.csv", "./sales/", "{}/sales", "../project/sales/*"])
def test_file_and_folder_alternate(cli, copy, all_files):
    one, both = (("--format", "csv", path, "t") for path in ("sales/january.csv", all_files))
    assert [copy(*one), copy(*both)] == [2, 1]
    for number, first, second in ((4, one, both), (5, both, one)):
        append("sales/january.csv", f"{number}\n")
        assert [copy(*first), copy(*second)] == [1, 0]
    assert copy("--format", "csv", "sales/february.csv", "t") == 0
    assert cli("sql", "SELECT SUM(id) AS n FROM t", "--json").json == [{"n": 15}]


def test_equal_files_in_other_places_and_other_topics_are_copied(cli, copy):
    shutil.copytree("sales", "north/sales")
    assert [copy("sales/", "t"), copy("sales/*", "other")] == [5, 5]
    os.chdir("north")
    assert copy("sales/", "t", "--dir", "../data") == 5


def test_log_that_was_rotated_after_a_trial_is_continued(copy):
    os.mkdir("logs")
    append("logs/app.log", "a\nb\n")
    assert copy("logs/app.log", "t") == 2
    Path("logs/app.log.1.gz").write_bytes(gzip.compress(b"a\nb\nc\n"))
    Path("logs/app.log").write_bytes(b"d\n")
    assert [copy("logs/", "t"), copy("logs/", "t"), copy("logs/app.log", "t")] == [2, 0, 0]


@pytest.mark.parametrize(
    ("how", "prefix"), [(os.rename, "."), (shutil.copytree, "."), (shutil.copytree, "{}")]
)
def test_relocated_project_resumes(copy, how, prefix):
    pytest.importorskip("pyarrow")
    Path("named.json").write_text('{"sales": {"from": "sales/", "to": "u", "format": "csv"}}')
    commands = [(f"{prefix}/sales/*.csv", "t", "--format", "csv"), ("run", "named.json")]
    commands += [
        ("t", target) for target in (f"{prefix}/out.csv", f"{prefix}/lake/", f"sqlite:///{prefix}/a.db")
    ]
    assert [copy(*words) for words in commands] == [3] * 5
    relocate(how)
    append("sales/january.csv", "4\n")
    assert [copy(*words) for words in commands] == [1] * 5
    assert [copy(*words) for words in commands[:3]] == [0] * 3
    assert sorted(Path("out.csv").read_text().split()) == ["1", "2", "3", "4", "id"]


def create_database(path):
    with closing(sqlite3.connect(path)) as database:
        database.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)")


@pytest.mark.parametrize("flags", [(), ("--table", "t"), ("--all-tables",)])
@pytest.mark.parametrize(("how", "file"), [(os.rename, "a.db"), (shutil.copytree, "my shop.db")])
def test_sqlite_database_at_a_new_path_needs_replace(cli, how, file, flags):
    def connect(*more):
        return cli("connect", f"sqlite:///{Path.cwd().as_posix()}/{file}", "t", *flags, *more)

    create_database(file)
    assert connect().code == 0
    relocate(how)
    result = connect()
    assert result.code == 1 and "--replace" in result.err
    assert all(b"copied 0 records" in result.out for result in (connect("--replace"), connect()))


def test_sqlite_database_with_a_relative_path_resumes_after_a_move(copy):
    create_database("a.db")
    assert copy("sqlite:///a.db", "t", "--table", "t") == 1
    relocate(os.rename)
    assert copy("sqlite:///a.db", "t", "--table", "t") == 0


def test_other_sqlite_files_and_topics_are_imported(cli, copy):
    for path, topic in (("data.db", "t"), ("a.db", "t"), ("sales/a.db", "u")):
        create_database(path)
        assert copy(f"sqlite:///{path}", topic, "--table", "t", *["--append"] * (path == "a.db")) == 1
    assert cli("topics", "delete", "t", "--yes").code == 0
    assert copy("sqlite:///sales/a.db", "t", "--table", "t") == 1


def test_sqlite_path_may_be_spelled_differently(copy):
    create_database("a.db")
    counts = [
        copy(f"sqlite:///{at}a.db", "t", f"sqlite:///{at}b.db", "--all-tables") for at in ("", "./", "{}/")
    ]
    assert counts == [2, 0, 0]


@pytest.mark.parametrize("options", [{}, {"predicate": bool}])
def test_second_named_connector_stops_unless_it_filters(options):
    def copy(name, topic):
        with connectors.Worker(cluster) as worker:
            worker.source(name, connectors.files("sales/"), to=topic, **options)
            worker.run(stop_at_end=True)
            assert worker.copied == 5

    with streamlog.open(":memory:") as cluster:
        copy("first", "t")
        with (
            nullcontext()
            if options
            else pytest.raises(ConnectorError, match="'first' has already copied sales/")
        ):
            copy("second", "t")
        copy("second", "other")


def test_copytruncate_around_the_only_poll(cli, copy):
    os.mkdir("logs")
    content = "".join(f"request {number} was served\n" for number in range(80))
    append("logs/app.log", content + "after the copy\n")
    os.utime("logs/app.log", (1e9, 1e9))
    assert copy("logs/", "t") == 81
    Path("logs/app.log-20260105.gz").write_bytes(gzip.compress(content.encode()))
    Path("logs/app.log").write_bytes(b"new\n")
    assert cli("connect", "logs/", "t", "--json").json[0]["records"] == 1


def test_reset_and_delete(cli, copy):
    assert [copy("sales/january.csv", "t"), copy("sales/", "t"), copy("t", "./out.txt")] == [3, 2, 5]
    assert cli("connect", "reset", "out.txt").code == 0
    assert copy("t", "./out.txt") == 5
    assert cli("connect", "reset", "january").code == 0
    assert [copy("sales/january.csv", "t"), copy("sales/", "t")] == [3, 0]
    cli("connect", "pause", "sales-to-t")
    for name in ("january", "sales-to-t", "out.txt"):
        assert cli("connect", "delete", name).text.endswith(": deleted\n")
    assert cli("connect", "status", "--json").json == []
    cli("connect", "delete", "january").failed(1, "no connector 'january'")
    assert copy("sales/", "t") == 5


def test_only_a_stopped_connector_can_be_deleted():
    with streamlog.open(":memory:") as cluster, connectors.Worker(cluster) as worker:
        worker.source("sales", connectors.files("sales/"), to="t")
        waiting.until(lambda: worker.copied == 5)
        with pytest.raises(IllegalStateError, match="while it is running"):
            cluster.connectors.delete("sales")
        cluster.connectors.stop("sales")
        cluster.connectors.delete("sales")
        assert cluster.connectors.status() == [] and worker.wait(0)


@pytest.mark.parametrize("topic", ["reset", "delete"])
def test_topic_named_like_a_removal_is_still_copied(copy, topic):
    copy("sales/january.csv", topic)
    assert copy(topic, "./out.txt") == 3


def test_second_connector_of_one_worker_stops_before_the_first_has_a_position():
    with streamlog.open(":memory:") as cluster, connectors.Worker(cluster) as worker:
        worker.source("first", connectors.files("sales/"), to="t")
        worker.source("second", connectors.files("sales/february.csv"), to="t")
        with pytest.raises(ConnectorError, match="'first' also copies sales/february"):
            worker.run(stop_at_end=True)
        assert worker.copied == 5
