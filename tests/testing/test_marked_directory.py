"""`@pytest.mark.streamlog_path(brokers=3)`, with the shops of the README and of the manual's front page."""

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import ConfigError
from streamlog.testing.directories import marked_variables
from tests.support.named_warnings import warnings_as_errors

ROOT = Path(__file__).parents[2]
pytestmark = [
    pytest.mark.streamlog_path(brokers=3),
    pytest.mark.exclusive("it crashes this process's brokers"),
]
hundred_runs = pytest.mark.parametrize(
    "run", [0, *(pytest.param(number, marks=pytest.mark.long) for number in range(1, 100))]
)


def programs_in(page):
    return re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)


def crash_leader(cluster):
    orders = cluster.topic("orders")
    [partition] = [partition for partition in orders if partition.high_watermark]
    assert orders.replication_factor == 3
    cluster.brokers[partition.leader].crash()


@hundred_runs
def test_readme_shop_survives_its_leader(streamlog_path, tmp_path, monkeypatch, capsys, run):
    shop = tmp_path / "shop.py"
    shop.write_text(programs_in("README.md")[0])

    def outputs(directory, between):
        monkeypatch.chdir(directory)
        with warnings_as_errors(), streamlog.open("streamlog-data") as cluster:
            runpy.run_path(str(shop))
            between(cluster)
            runpy.run_path(str(shop))
        return capsys.readouterr().out

    expected = outputs(tmp_path, bool)
    assert expected.count("alice") == 2
    assert outputs(streamlog_path, crash_leader) == expected


@hundred_runs
def test_front_page_shop_survives_its_leader(streamlog_path, tmp_path, monkeypatch, capsys, run):
    programs = {text.split()[1]: text for text in programs_in("docs/index.md")}
    for name, text in programs.items():
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "shop", None)  # so that the module is removed after the test
    del sys.modules["shop"]

    def outputs(directory, after_placing):
        monkeypatch.chdir(directory)
        with warnings_as_errors(), streamlog.open("streamlog-data", shared=True) as cluster:
            for name in programs:
                # `checkout.py` calls `transact`, which needs a cluster with one broker.
                if not name.startswith("test_") and name != "checkout.py":
                    runpy.run_path(str(tmp_path / name), run_name="__main__")
                if name == "place.py":
                    after_placing(cluster)
        return capsys.readouterr().out

    expected = outputs(tmp_path, bool)
    assert expected.count("mailed alice") == 2
    assert outputs(streamlog_path, crash_leader) == expected


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize(
    ("options", "brokers", "replicas"),
    [({}, 3, 3), ({"brokers": 1}, 1, 1), ({"brokers": 4}, 4, 3), ({"default_replication_factor": 1}, 3, 1)],
)
def test_options_of_the_application_win(streamlog_path, shared, options, brokers, replicas):
    with streamlog.open(streamlog_path, shared=shared, **options) as cluster:
        assert (len(cluster.brokers), cluster.create_topic("a").replication_factor) == (brokers, replicas)
        assert cluster.create_topic("b", replication_factor=1).replication_factor == 1


def test_other_clusters_are_unaffected(streamlog_path, tmp_path, monkeypatch):
    monkeypatch.chdir(streamlog_path)
    for path in tmp_path, ":memory:":
        with streamlog.open(path) as cluster:
            assert len(cluster.brokers) == 1


def test_other_processes_need_no_options(streamlog_path):
    def create(topic):
        program = f"import streamlog\nwith streamlog.open('.', shared=True) as c: c.create_topic({topic!r}, 3).write(b'')"
        subprocess.run([sys.executable, "-c", program], cwd=streamlog_path, check=True)

    create("as-owner")
    with streamlog.open(streamlog_path, shared=True) as cluster:
        cluster.brokers[0].crash()
        create("as-guest")
        assert [cluster.topic(name).replication_factor for name in ("as-owner", "as-guest")] == [3, 3]


@pytest.mark.parametrize("options", [{"brokers": 0}, {"brokers": "3"}, {"num_partitions": 4}])
def test_invalid_marker(tmp_path, options):
    with pytest.raises(ConfigError):
        marked_variables(tmp_path, options)
