"""Check `benchmark_pipeline` against a step that sleeps for a known time. This takes about four minutes.

    python -m benchmarks.pipeline_accuracy

The exit code is 1 if a check fails. Use an idle machine, because a busy one makes each sleep longer.
"""

import sys
import time
import timeit
from functools import partial

from streamlog import Streams
from streamlog.errors import BenchmarkError
from streamlog.testing import BenchmarkResult, benchmark_pipeline

STEP_SECONDS = 0.01
TRIES = 10
CLIENT = f"""
import sys, time
from confluent_kafka import Consumer, Producer

consumer = Consumer({{"bootstrap.servers": sys.argv[1], "group.id": "sleeper"}})
producer = Producer({{"bootstrap.servers": sys.argv[1]}})
consumer.subscribe(["input"])
while True:
    if (message := consumer.poll(1)) is not None and not message.error():
        time.sleep({STEP_SECONDS})
        producer.produce("output", message.value(), message.key())
"""
"""A Kafka client program with default options, so it commits every five seconds."""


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
    return check_rate(name, benchmark_pipeline(pipeline, str, p99_ms=250, seconds=1.5, warmup=5, repeats=3))


def check_client() -> list[bool]:
    """Check that the commit interval of a client program appears in neither its throughput nor its latency."""
    command = [sys.executable, "-c", CLIENT, "{bootstrap}"]
    measure = partial(benchmark_pipeline, command, str, topic="input", warmup=5, repeats=1)
    checks = [check_rate("a client program", measure(backlog=200))]
    p99_ms = measure(rate=20, output="output").p99_ms
    checks.append(check(p99_ms is not None and p99_ms < 100, f"its p99 up to its output: {p99_ms} ms"))
    try:
        return [*checks, check(False, f"its p99 up to its commits: {measure(rate=20).p99_ms} ms")]
    except BenchmarkError as error:
        return [*checks, check("on a timer" in str(error), f"its p99 up to its commits: {error}")]


def check_rate(name: str, result: BenchmarkResult) -> bool:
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
        *check_client(),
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
