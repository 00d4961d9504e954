"""A default PyInstaller bundle has all that streamlog imports by name, and none of its extras."""

import ast
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

import streamlog
from streamlog.runtime.pyinstaller import hook_directories

REQUIRED = {
    "streamlog",
    "lmdb",
    "zstandard",
    "msgspec",
    "google_crc32c",
    "regex",
    "cronsim",
}
LARGE = ("numpy", "pandas", "pyarrow", "sqlalchemy", "flask", "confluent_kafka", "pydantic", "pytest", "rich")
PROGRAM = """
import dataclasses, importlib.util, pathlib, subprocess, sys
import streamlog
from streamlog import connectors

@dataclasses.dataclass
class Order:
    city: str
    total: int

with streamlog.open("data", shared=True) as cluster:
    orders = cluster.declare_topic("orders", key=str, value=Order)
    if sys.argv[1] == "guest":
        orders.write(Order("Ulm", 2), key="b")
        sys.exit()
    orders.write(Order("Ulm", 1), key="a")
    subprocess.run([sys.executable, "guest"], check=True)
    print(*cluster.sql("SELECT city, SUM(total) FROM orders WHERE city LIKE 'U%' GROUP BY city")[0])

    jobs = cluster.share_group("jobs", [orders])
    jobs.schedule(orders, Order("Bonn", 9), id="june", cron="0 0 1 6 *", timezone="Europe/Berlin")
    print(jobs.run(lambda job: None, stop_at_end=True).records)

    app = streamlog.Streams(cluster, "cities")
    app.stream(orders).group_by(lambda order: order.city).count("counts")
    app.run(stop_at_end=True)
    print(app.store("counts")["Ulm"])

    pathlib.Path("in.csv").write_text("id,city\\n1,Kiel\\n")
    with connectors.Worker(cluster) as worker:
        worker.source("import", connectors.files("in.csv", format="csv"), to="rows")
        worker.run(stop_at_end=True)
    with connectors.Worker(cluster) as worker:
        worker.sink("export", connectors.file("out.csv.xz"), "rows")
        worker.run(stop_at_end=True)
    print(*cluster.sql("SELECT city FROM rows")[0], pathlib.Path("out.csv.xz").stat().st_size > 0)
print([name for name in sys.argv[1:] if importlib.util.find_spec(name)])
"""


@pytest.fixture(scope="module")
def hook():
    [folder] = hook_directories()
    return runpy.run_path(str(Path(folder, "hook-streamlog.py")))


def test_hook_lists_the_library_without_its_tools(hook):
    names = set(hook["hiddenimports"])
    assert {"streamlog.sql.session", "streamlog.streams", "streamlog.client.queues.share_group"} <= names
    assert not [name for name in names if name.startswith(("streamlog.cli.", "streamlog.testing"))]
    assert all(Path(folder).is_dir() for folder, _ in hook["datas"])


def test_hook_excludes_every_optional_package_that_the_bundled_modules_import(hook):
    root, imported = Path(streamlog.__file__).parents[1], set()
    for name in hook["hiddenimports"]:
        stem = root / name.replace(".", "/")
        for file in filter(Path.is_file, (stem.with_suffix(".py"), stem / "__init__.py")):
            for node in ast.walk(ast.parse(file.read_bytes())):
                if isinstance(node, (ast.Import, ast.ImportFrom)):
                    imported.add((getattr(node, "module", None) or node.names[0].name).partition(".")[0])
    excluded = {name.partition(".")[0] for name in hook["excludedimports"]}
    assert imported - sys.stdlib_module_names - REQUIRED - {"_typeshed", "typing_extensions"} == excluded


@pytest.mark.long
def test_default_bundle_runs(tmp_path):
    pytest.importorskip("PyInstaller")
    (tmp_path / "main.py").write_text(PROGRAM)
    subprocess.run([sys.executable, "-m", "PyInstaller", "main.py"], cwd=tmp_path, check=True, timeout=900)
    command = [tmp_path / "dist" / "main" / "main", *LARGE]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert (done.stdout.splitlines(), done.stderr) == (["Ulm 3", "2", "2", "Kiel True", "[]"], "")
