"""`streamlog streams [list]|run|describe|reset|delete`: manage stream processing applications."""

import argparse
import os
from functools import partial
from typing import Any
lazy from tempfile import TemporaryDirectory

import msgspec

from streamlog.cli.arguments import Commands, Parser, add_command, add_kafka_config, whole
from streamlog.cli.failures import CommandError, Terminated
from streamlog.cli.interrupts import WAIT_MS_MAX
from streamlog.cli.opening import reading, writing
from streamlog.cli.terminal import Terminal
from streamlog.client.handles import OMITTED
from streamlog.errors.wording import plural
from streamlog.runtime import ThreadedRuntime, platform
lazy from streamlog.cli.commands.streams_program import applications
lazy from streamlog.cli.commands.streams_reports import combined_reports, saving_measurements
lazy from streamlog.cli.commands.streams_workers import run_workers
lazy from streamlog.client.report import Report
lazy from streamlog.client.services.flow_registry import components
lazy from streamlog.streams.deletion import delete_application, kind_of_program
lazy from streamlog.streams.running.main_loop import ThreadedRun
lazy from streamlog.streams.running.reset import has_replayable_input

LIST = "list streams applications with their lag and state stores"
LIST_DESCRIPTION = """\
Lists running, ended and failed applications, the last with the error and the record that caused it.
A stateless application that has not failed is an ordinary consumer group; see `streamlog groups list`."""
RUN = """\
PROGRAM is a Python file. Every top-level Streams object in it runs until Ctrl-C or SIGTERM, and
work in progress is committed before exiting. The program's directory is opened as with shared=True,
so workers and other commands can use it at the same time.

Examples:
  streamlog streams run app.py --workers 4
  streamlog streams run app.py --stop-at-end --report"""
DELETE = """\
Deletes the application's offsets, state and internal topics, which also releases its holds on
tables. Its input and output topics are kept. The application's code is not needed."""
_OTHER_DELETIONS = {"query": "DROP or TERMINATE in `streamlog sql`", "group": "`streamlog groups delete`"}


def add_parser(commands: Commands) -> None:
    """Add `streams` and its subcommands. The default subcommand is `list`."""
    family = add_command(
        commands,
        "streams",
        run_list,
        "run, list, describe, plan, reset and delete streams applications",
        LIST_DESCRIPTION,
    )
    streams = family.add_subparsers(
        metavar="SUBCOMMAND", dest="subcommand", title="subcommands", parser_class=Parser
    )
    add_kafka_config(family)
    add_kafka_config(add_command(streams, "list", run_list, LIST, LIST_DESCRIPTION))

    running = add_command(streams, "run", run_run, "run the applications in a Python file", RUN)
    running.add_argument("program", metavar="PROGRAM")
    running.add_argument(
        "--workers",
        type=whole(1),
        metavar="N",
        help="run in N worker processes",
    )
    running.add_argument(
        "--stop-at-end", action="store_true", help="exit after processing all existing records"
    )
    running.add_argument(
        "--report",
        action="store_true",
        help="on exit, print throughput, latency, the time of each step and the size of each store",
    )
    running.add_argument("--until-stdin-ends", action="store_true", help=argparse.SUPPRESS)
    running.add_argument("--measurements-dir", help=argparse.SUPPRESS)

    describing = add_command(
        streams, "describe", run_describe, "show the topology of each application in a Python file"
    )
    describing.add_argument("program", metavar="PROGRAM")
    describing.add_argument("--svg", metavar="FILE", help="write a diagram of the topology to this SVG file")

    planning = add_command(
        streams,
        "plan",
        run_plan,
        "check whether the applications in a Python file can resume from their stored state",
        "Nothing is changed. The exit code is 1 if an application would refuse to run.",
    )
    planning.add_argument("program", metavar="PROGRAM")

    accepting = add_command(
        streams, "accept", run_accept, "keep a store or accept a loss that `streams plan` reports"
    )
    accepting.add_argument("program", metavar="PROGRAM")
    accepting.add_argument("name", metavar="NAME", help="the store or topic that the finding names")
    accepting.add_argument("--was", metavar="STORE", help="the previous name of a renamed store")

    _add_reset(streams)

    deleting = add_command(streams, "delete", run_delete, "delete a stopped application by its name", DELETE)
    deleting.add_argument("name", metavar="NAME")
    add_kafka_config(deleting)


def _add_reset(streams: Any) -> None:
    reset = add_command(
        streams,
        "reset",
        run_reset,
        "reset the applications in a Python file",
        "The next run reads the input topics from the beginning and writes the output again.",
    )
    reset.add_argument("program", metavar="PROGRAM")
    reset.add_argument(
        "--store",
        metavar="NAME",
        help="rebuild only this state store and those that depend on it",
    )
    reset.add_argument(
        "--publish",
        action=argparse.BooleanOptionalAction,
        help="whether to correct the outputs that hold the tables (default: yes)",
    )


def run_list(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        topics, found = cluster.topics, []
        errors = {each.name: each.error for each in components(cluster).values() if each.error}
        for name in sorted({*cluster.groups, *errors}):
            stores = sorted(
                topic[len(name) + 1 : -len("-changelog")]
                for topic in topics
                if topic.startswith(f"{name}-")
                and topic.endswith("-changelog")
                and not topic.startswith(f"{name}-versions.")
            )
            if not stores and f"{name}-stores" not in topics and name not in errors:
                continue
            group = cluster.consumer_group(name)
            members = len(group.members())
            found.append(
                {
                    "application": name,
                    "state": "running" if members else "failed" if name in errors else "ended",
                    "processes": members,
                    "lag": sum(group.lag().values()),
                    "stores": stores,
                    **({"error": errors[name]} if name in errors else {}),
                }
            )
    if terminal.json:
        terminal.document(found)
    elif not found:
        terminal.note(
            f"{arguments.dir} has no streams applications yet; start one with `streamlog streams run PROGRAM`"
        )
    else:
        columns = tuple(name for name in found[0] if name != "error")
        terminal.table(columns, [[row[name] for name in columns] for row in found])
        for row in found:
            if "error" in row:
                terminal.lines(f"{row['application']}: {row['error']}")
    return 0


def run_run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with applications(arguments.program, arguments.dir) as found:
        if arguments.workers:
            reports = _run_in_workers(found, arguments, terminal)
        else:
            with saving_measurements(found, arguments.measurements_dir):
                _run_in_process(found, arguments.stop_at_end, arguments.until_stdin_ends)
            reports = [app.report() for app in found] if arguments.report else []
    if arguments.report and terminal.json:
        terminal.document(reports)
    elif reports:
        terminal.lines("\n\n".join(map(str, reports)))
    return 0


def _run_in_workers(found: list[Any], arguments: argparse.Namespace, terminal: Terminal) -> list[Report]:
    """Run the applications in worker processes. With `--report`, return their combined reports."""
    options = ["--stop-at-end"] * arguments.stop_at_end + ["--debug"] * arguments.debug
    command = ["streams", "run", arguments.program, "--until-stdin-ends", *options]
    terminal.note(
        f"running {', '.join(app.name for app in found)} with "
        f"{plural(arguments.workers, 'worker')}; press Ctrl-C to stop"
    )
    if not arguments.report:
        run_workers(found, arguments.workers, command, terminal)
        return []
    with TemporaryDirectory(prefix="streamlog-report-") as directory:
        started = run_workers(found, arguments.workers, [*command, "--measurements-dir", directory], terminal)
        return combined_reports(directory, started, terminal)


def _run_in_process(found: list[Any], stop_at_end: bool, until_stdin_ends: bool) -> None:
    """Run each application in its own thread. If one fails, stop them all."""
    runtime = ThreadedRuntime()
    changed = runtime.waiter()
    running_apps = [ThreadedRun(app.program, stop_at_end) for app in found]
    failures: list[BaseException] = []
    stdin_closed = False

    def work(run: Any) -> None:
        try:
            run.run()
        except BaseException as error:
            failures.append(error)
        running_apps.remove(run)
        changed.set()

    def watch_stdin() -> None:
        nonlocal stdin_closed
        # This avoids `sys.stdin`, whose lock the interpreter needs at shutdown. On Windows, a read that blocks would
        # also block the loading of libraries.
        while (platform.IS_WINDOWS and not platform.is_readable(0, 1)) or os.read(0, 1):
            pass
        stdin_closed = True
        changed.set()

    threads = [runtime.spawn("streamlog-streams", partial(work, run)) for run in [*running_apps]]
    if until_stdin_ends:
        runtime.spawn("streamlog-stdin", watch_stdin)
    try:
        while running_apps and not failures and not stdin_closed:
            changed.wait(WAIT_MS_MAX)
    except KeyboardInterrupt, Terminated:
        if stop_at_end:  # otherwise this is the normal way to stop
            raise
    finally:
        for run in [*running_apps]:
            run.stop()
        for thread in threads:
            thread.join()
    if failures:
        raise failures[0]


def run_describe(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with applications(arguments.program, arguments.dir) as found:
        descriptions = {app.name: app.describe() for app in found}
        if arguments.svg:
            if len(found) > 1:
                raise CommandError(
                    f"--svg requires a single application, but {arguments.program} has {len(found)}"
                )
            with open(arguments.svg, "w", encoding="utf-8") as file:
                file.write(descriptions[found[0].name].svg)
    if terminal.json:
        terminal.document({name: text.removesuffix("\n").split("\n") for name, text in descriptions.items()})
    else:
        for text in descriptions.values():
            terminal.data(f"{text}\n".encode("utf-8", "backslashreplace"))
    return 0


def run_plan(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with applications(arguments.program, arguments.dir) as found:
        plans = [app.plan() for app in found]
    if terminal.json:
        terminal.document([{**msgspec.to_builtins(plan), "can_run": plan.can_run} for plan in plans])
    else:
        for plan in plans:
            terminal.lines(str(plan))
    return 0 if all(plan.can_run for plan in plans) else 1


def run_accept(arguments: argparse.Namespace, terminal: Terminal) -> int:
    name = arguments.name
    with applications(arguments.program, arguments.dir) as found:
        named = [app for app in found if any(finding.name == name for finding in app.plan().findings)]
        reading_it = [app for app in found if name in app.program.topology.inputs]
        for app in named or reading_it or found[:1]:
            app.accept(name, was=arguments.was)
            terminal.note(f"{app.name}: accepted {name}")
    return 0


def run_reset(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with applications(arguments.program, arguments.dir) as found:
        if arguments.store:
            found = [app for app in found if arguments.store in app.program.topology.stores] or found[:1]
        for app in found:
            app.reset(arguments.store or OMITTED, publish=arguments.publish is not False)
            if not arguments.store:
                terminal.note(f"{app.name}: reset")
            elif has_replayable_input(app.program):
                terminal.note(f"{app.name}: rebuilt store {arguments.store}")
            else:
                terminal.note(f"{app.name}: store {arguments.store} has no processed input to compute again")
    return 0


def run_delete(arguments: argparse.Namespace, terminal: Terminal) -> int:
    name = arguments.name
    with writing(arguments) as cluster:
        kind = kind_of_program(cluster, name)
        if kind is None:
            raise CommandError(
                f"no such application: {name}; `streamlog streams list` shows the applications"
            )
        if kind != "application":
            remedy = _OTHER_DELETIONS.get(kind, "`streamlog connect delete`")
            raise CommandError(f"{name} is a {kind}, not a streams application; use {remedy}")
        delete_application(cluster, name)
    if terminal.json:
        terminal.document({"application": name, "deleted": True})
    elif not terminal.quiet:
        terminal.line(f"deleted application {name}")
    return 0
