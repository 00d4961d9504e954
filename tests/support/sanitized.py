"""Run the C extension's tests under the address, leak and undefined behavior sanitizers.

Use `make sanitized`, or:

    python -m tests.support.sanitized [pytest arguments]

The extension is built in a copy of the package, which leaves the optimized build in place. This requires a C
compiler with sanitizers and takes about a minute.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from shutil import copy, copytree, ignore_patterns

HERE = Path(__file__).resolve().parents[2]
TESTS = [
    "tests/_native/test_speedups.py",
    "tests/_native/test_columns.py",
    "tests/_native/test_sql_columns.py",
    "tests/_native/test_interface.py",
    "tests/streams/rows/test_copies.py",
    "tests/test_reference_cycles.py",
    "tests/storage/test_records.py",
    "tests/storage/test_small_batches.py",
    "tests/storage/test_transactional_reads.py",
    "tests/client/consuming/test_iterating.py",
    "tests/backends/local/test_consumer.py",
    "tests/client/producing/test_direct_writes.py",
]
FLAGS = "-g -O1 -fno-omit-frame-pointer -fsanitize=address,undefined -fno-sanitize-recover=all -DSPARE_MAX=1"


def library(compiler: str, name: str) -> str:
    """Return the path of a compiler library that must be preloaded."""
    asked = subprocess.run([compiler, f"-print-file-name={name}"], capture_output=True, text=True, check=True)
    return asked.stdout.strip()


def main() -> int:
    compiler = os.environ.get("CC", "cc")
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch)
        for folder in ("streamlog", "tests"):
            copytree(HERE / folder, root / folder, ignore=ignore_patterns("*.so", "__pycache__"))
        for file in ("pyproject.toml", "hatch_build.py", "pytest_streamlog.py"):
            copy(HERE / file, root / file)
        built = subprocess.run(
            [sys.executable, "hatch_build.py"], cwd=root, env={**os.environ, "CFLAGS": FLAGS}
        )
        if built.returncode:
            return built.returncode
        (root / "leaks.txt").write_text("leak:_pydantic_core\n")  # it leaks a few objects when it is loaded
        environment = {
            **os.environ,
            "PYTHONPATH": scratch,
            "PYTHONMALLOC": "malloc",  # allocate each object separately, not from pools
            # Up to GCC 13, this interceptor can misread a thread-local block, which crashes the leak check.
            "ASAN_OPTIONS": f"intercept_tls_get_addr=0:{os.environ.get('ASAN_OPTIONS', '')}",
            "LSAN_OPTIONS": f"suppressions={root / 'leaks.txt'}",
            "LD_PRELOAD": f"{library(compiler, 'libasan.so')} {library(compiler, 'libstdc++.so.6')}",
        }
        program = [sys.executable, "-m", "pytest", "-q", "-n", "0", "-p", "no:cacheprovider"]
        # Loading time-machine leaks a few objects, so its plugin and the tests that import it are left out.
        program += ["-p", "no:time_machine"]
        return subprocess.run(program + (sys.argv[1:] or TESTS), cwd=root, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main())
