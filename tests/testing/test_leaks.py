"""Test the detection of leaked threads. The reports are tested in `test_fixtures.py`."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from streamlog.testing.leaks import Leaks


def test_thread_of_a_project_in_a_folder_that_is_named_after_python(cluster, tmp_path):
    path = tmp_path / "python{}.{}".format(*sys.version_info) / "service.py"
    started, stop = threading.Event(), threading.Event()
    source = "lambda: (started.set(), stop.wait())"
    serve = eval(compile(source, str(path), "eval"), {"started": started, "stop": stop})
    leaks = Leaks()
    thread = threading.Thread(target=serve, name="service")
    thread.start()
    try:
        started.wait()
        [line] = leaks.found(cluster)
    finally:
        stop.set()
        thread.join()
    assert line.startswith("thread 'service' is still running")


def test_idle_thread_of_a_pool_is_not_a_leak(cluster):
    leaks = Leaks()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        assert leaks.found(cluster) == []
