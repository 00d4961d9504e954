"""Check `benchmark_pipeline` against a step that sleeps for a known time. This takes about three minutes.

    python -m benchmarks.pipeline_accuracy

The exit code is 1 if a check fails. Use an idle machine, because a busy one makes each sleep longer.
"""

from __future__ import annotations

import sys
import time
import timeit

from streamlog import Streams
from streamlog.testing import BenchmarkResult, benchmark_pipeline

STEP_SECONDS = 0.01
TRIES = 10


def application(seconds: float) -> Streams:
    app = Streams(":memory:", "sleeper")
    app.stream("input").peek(lambda value: time.sleep(seconds)).to("output")
    return app


def backlog(seconds: float) -> BenchmarkResult:
    return benchmark_pipeline(application(seconds), str, backlog=40, warmup=2)


def check(is_met: bool, text: str) -> bool:
    print("ok  " if is_met else "FAIL", text, flush=True)
    return is_met


def check_capacity(name: str, pipeline: object) -> bool:
    result = benchmark_pipeline(pipeline, str, p99_ms=250, seconds=1.5, warmup=5, repeats=3)
    found, known = result.records_per_second, 1 / STEP_SECONDS
    error = found / known - 1
    return check(
        abs(error) <= 0.15, f"capacity of {name}: {found:.0f} of {known:.0f} records/s ({error:+.1%})"
    )


def main() -> int:
    actual = timeit.timeit(lambda: time.sleep(STEP_SECONDS), number=200) / 200
    print(f"a sleep of {STEP_SECONDS * 1_000:g} ms takes {actual * 1_000:.2f} ms here")
    checks = [
        check_capacity("an application", application(STEP_SECONDS)),
        check_capacity("a handler", lambda record: time.sleep(STEP_SECONDS)),
    ]
    equal, slower = [], []
    for _ in range(TRIES):
        baseline = backlog(STEP_SECONDS)
        equal.append(backlog(STEP_SECONDS).compare(baseline).changes[0].verdict)
        slower.append(backlog(1.2 * STEP_SECONDS).compare(baseline).changes[0].verdict)
    for name, verdicts, wanted in (
        ("20% slower", slower, "regression"),
        ("equal runs", equal, "no regression"),
    ):
        counts = ", ".join(f"{verdicts.count(one)} {one}" for one in sorted(set(verdicts)))
        checks.append(check(verdicts.count(wanted) >= 0.9 * TRIES, f"{name}, {TRIES} tries: {counts}"))
    return 0 if all(checks) else 1


if __name__ == "__main__":
    sys.exit(main())
