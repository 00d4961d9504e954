"""The child process that runs one cell: `python -m benchmarks.cell '{"bench": ..., "contestant": ...}'`."""

import json
import os
import sys
import traceback
from pathlib import Path

from benchmarks.harness import RESULT_MARK, Cell, UnavailableError
from benchmarks.suite import find_bench


def main(argument: str) -> None:
    """Run the requested cell and write its result as the last line of output."""
    request = json.loads(argument)
    bench = find_bench(request["bench"])
    cell = Cell(
        Path(request["directory"]),
        request["quick"],
        bench.params,
        Path(request["shared_directory"]),
        bench.sync,
    )
    result: dict[str, object]
    try:
        result = {"metrics": bench.contestant(request["contestant"]).run(cell)}
    except UnavailableError as error:
        result = {"unavailable": str(error)}
    except Exception as error:
        traceback.print_exc()
        frame = traceback.extract_tb(error.__traceback__)[-1]
        result = {"failed": f"{type(error).__name__}: {error} ({Path(frame.filename).name}:{frame.lineno})"}
    sys.stdout.write(f"\n{RESULT_MARK}{json.dumps(result)}\n")
    sys.stdout.flush()
    # Exit without waiting for threads, because a contestant may have left one stuck.
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
