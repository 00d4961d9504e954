"""The `python -m benchmarks [GROUP or NAME ...]` command: run benchmarks and report in Markdown and JSON."""

import argparse
import json
import sys
import tempfile
from pathlib import Path
from shutil import rmtree

from benchmarks import headline, report
from benchmarks.harness import BenchResult, Options, run_bench
from benchmarks.suite import BENCHES, GROUPS, select
lazy from benchmarks.nexmark import command


def main(arguments: list[str]) -> int:
    if arguments[:1] == ["nexmark"]:
        return command.main(arguments[1:])
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description="Benchmark streamlog against its alternatives.",
        epilog="Nexmark has its own options: python -m benchmarks nexmark --help",
    )
    parser.add_argument(
        "what", nargs="*", help=f"a group ({', '.join(GROUPS)}), part of a benchmark's name, or 'all'"
    )
    parser.add_argument(
        "--quick",
        action="store_true",
        help="do about a tenth of the work, for a smoke test or a rough figure",
    )
    parser.add_argument(
        "--repeats", type=int, default=None, help="number of repeats (default: 5, or 2 with --quick)"
    )
    parser.add_argument(
        "--only",
        action="append",
        default=[],
        metavar="CONTESTANT",
        help="run only this contestant; can be repeated",
    )
    parser.add_argument(
        "--scratch",
        type=Path,
        default=None,
        help="directory for benchmark data (default: a temporary directory)",
    )
    parser.add_argument("--seed", type=int, default=0, help="random seed for the order of contestants")
    parser.add_argument(
        "--json", type=Path, default=None, metavar="FILE", help="write all measurements to FILE as JSON"
    )
    parser.add_argument(
        "--markdown",
        type=Path,
        default=None,
        metavar="FILE",
        help="write the report to FILE instead of printing it",
    )
    parser.add_argument("--list", action="store_true", help="list the benchmarks and their contestants")
    options = parser.parse_args(arguments)
    try:
        benches = select(options.what)
    except LookupError as error:
        parser.error(str(error))
    if options.list or not options.what:
        for bench in benches:
            print(f"{bench.group:11} {bench.name}: {'; '.join(one.name for one in bench.contestants)}")
        if not options.what:
            print(
                "nexmark     q0 to q22, q3_tables: streamlog; Flink (see python -m benchmarks nexmark --help)"
            )
        return 0
    known = {one.name for bench in BENCHES for one in bench.contestants}
    for name in options.only:
        if name not in known:
            parser.error(f"unknown contestant {name!r}; valid contestants: {', '.join(sorted(known))}")

    def log(line: str) -> None:
        print(line, file=sys.stderr, flush=True)

    run_options = Options(
        repeats=options.repeats or (2 if options.quick else 5),
        quick=options.quick,
        only=options.only,
        seed=options.seed,
        log=log,
    )
    scratch = Path(tempfile.mkdtemp(prefix="streamlog-bench-", dir=options.scratch))
    machine = report.machine(scratch, headline.has_c_extension())
    if machine["filesystem"] == "tmpfs":
        log(f"warning: {scratch} is on a tmpfs, where fsync does nothing; use --scratch to choose a disk")
    results: list[BenchResult] = []
    is_interrupted = False
    try:
        for bench in benches:
            results.append(run_bench(bench, run_options, scratch))
    except KeyboardInterrupt:
        is_interrupted = True
        log("interrupted; reporting the benchmarks that finished")
    finally:
        rmtree(scratch, ignore_errors=True)
    if options.json:
        options.json.write_text(json.dumps(report.as_json(results, machine), indent=1) + "\n")
    text = report.markdown(results, machine, headline.table(results))
    if options.markdown:
        options.markdown.write_text(text)
    else:
        print(text)
    return 130 if is_interrupted else 1 if any(result.failures for result in results) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
