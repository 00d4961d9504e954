"""`streamlog restore`, `streamlog vacuum` and `streamlog repair`, which need the directory to themselves."""

import argparse

import msgspec

from streamlog.cli.arguments import Commands, add_command, add_config
from streamlog.cli.opening import reject_url, require_directory
from streamlog.cli.terminal import Terminal, size
from streamlog.errors.wording import plural
lazy from streamlog.maintenance.repair import repair
lazy from streamlog.maintenance.restore import restore
lazy from streamlog.maintenance.vacuum import vacuum

RESTORE = """\
Verifies COPY, and then replaces the topics, offsets and state stores of the data directory in one
atomic step. COPY stays as it is. No process may have the data directory open."""
VACUUM = """\
Applies retention, compacts every compacted topic up to its end, and rewrites the files. Afterwards
no file in the directory holds a deleted value. No process may have the directory open. The command
needs free space for a copy of the remaining data, and is safe to kill."""
REPAIR = """\
Use it when an error names it. A store that is intact is kept as it is. Any other returns to the last
commit that the journal can replay. The files that change are first copied to a folder named
discarded-N. No process may have the directory open."""


def add_parser(commands: Commands) -> None:
    """Add `restore`, `vacuum` and `repair`."""
    restore = add_command(
        commands, "restore", run_restore, "replace the data directory with a backup", RESTORE
    )
    restore.add_argument("copy", metavar="COPY", help="a directory that `streamlog backup` has created")
    restore.add_argument("--force", action="store_true", help="replace a directory that has data")
    vacuum = add_command(
        commands, "vacuum", run_vacuum, "erase deleted data and return the free space", VACUUM
    )
    add_config(vacuum, "a cluster option for this run only, such as log.retention.ms=-1 (may be repeated)")
    add_command(commands, "repair", run_repair, "keep what is intact after damage to the journal", REPAIR)


def run_restore(arguments: argparse.Namespace, terminal: Terminal) -> int:
    reject_url(arguments.dir, "--dir")
    require_directory(arguments.copy, "COPY")
    report = restore(arguments.copy, arguments.dir, force=arguments.force)
    if terminal.json:
        terminal.document({"directory": arguments.dir, "copy": arguments.copy, "topics": report.topics})
    elif not terminal.quiet:
        terminal.line(f"restored {plural(report.topics, 'topic')} from {arguments.copy} to {arguments.dir}")
    return 0


def run_vacuum(arguments: argparse.Namespace, terminal: Terminal) -> int:
    require_directory(arguments.dir)
    report = vacuum(arguments.dir, config=dict(arguments.config))
    if terminal.json:
        terminal.document({"directory": arguments.dir, **msgspec.structs.asdict(report)})
    elif not terminal.quiet:
        for topic, offsets in sorted(report.expired.items()):
            terminal.line(f"retention removed {plural(offsets, 'offset')} from {topic}")
        terminal.line(f"vacuumed {arguments.dir}: {size(report.bytes_before)} to {size(report.bytes_after)}")
    return 0


def run_repair(arguments: argparse.Namespace, terminal: Terminal) -> int:
    require_directory(arguments.dir)
    report = repair(arguments.dir)
    if terminal.json:
        terminal.document({"directory": arguments.dir, **msgspec.structs.asdict(report)})
    elif not report.damage:
        terminal.line(
            f"the journal of {arguments.dir} needs no repair; `streamlog verify` checks everything else"
        )
    else:
        terminal.line(f"found: {report.damage}")
        for name in report.kept:
            terminal.line(f"{name} is intact, and was kept with all commits that it has")
        for name in report.replayed:
            terminal.line(f"{name} was rebuilt from the readable part of the journal")
        terminal.line(
            f"the files as they were are in {report.copies}; delete it when you no longer need them"
        )
    return 0
