"""`streamlog transactions list|describe`: show transactional IDs and their open transactions."""

import argparse
from typing import Any, Final

from streamlog.cli.arguments import Commands, add_command, add_family
from streamlog.cli.failures import CommandError
from streamlog.cli.opening import reading
from streamlog.cli.terminal import Terminal, duration, when
from streamlog.core.transaction.transaction import STATE_NAMES, State
from streamlog.errors.wording import closest, plural
from streamlog.runtime.clock import SystemClock
lazy from streamlog.backends.local.reader_cluster import ReaderCluster
lazy from streamlog.core.transaction.transaction import TransactionState

LIST: Final = """\
States:
  Empty                           the producer has not written anything yet
  Ongoing                         a transaction is open; read_committed consumers wait at its start
  PrepareCommit, PrepareAbort     the outcome is decided and the transaction is being completed
  CompleteCommit, CompleteAbort   the last transaction was committed or aborted

Example:
  streamlog transactions list --open    find transactions that may block read_committed consumers"""


def add_parser(commands: Commands) -> None:
    """Add `transactions` and its subcommands."""
    transactions = add_family(commands, "transactions", "list and describe transactional IDs")
    listing = add_command(transactions, "list", run_list, "list the transactional IDs", LIST)
    listing.add_argument("--open", action="store_true", help="show only transactions that have not completed")
    describe = add_command(
        transactions,
        "describe",
        run_describe,
        "show the state, producer, timeout and partitions of transactions",
    )
    describe.add_argument(
        "ids", metavar="ID", nargs="*", help="the transactional IDs to describe (default: all)"
    )


def run_list(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        every = [_document(name, state) for name, state in cluster.transactions().items()]
        found = [transaction for transaction in every if _is_open(transaction) or not arguments.open]
        _note_abandoned(cluster, found, terminal)
    if terminal.json:
        terminal.document(found)
    elif not found:
        terminal.note(f"{arguments.dir} has no {'open transactions' if every else 'transactional IDs yet'}")
    else:
        columns = ("transactional id", "state", "since", "producer", "epoch", "partitions")
        terminal.table(
            columns,
            [
                (
                    *(transaction["transactional_id"], transaction["state"], when(transaction["since_ms"])),
                    *(
                        str(transaction["producer_id"]),
                        str(transaction["producer_epoch"]),
                        len(transaction["partitions"]) or None,
                    ),
                )
                for transaction in found
            ],
        )
    return 0


def run_describe(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        states = cluster.transactions()
        names = arguments.ids or list(states)
        found = [_document(name, _require_state(states, name, arguments.dir)) for name in names]
        _note_abandoned(cluster, found, terminal)
    if terminal.json:
        terminal.document(found)
        return 0
    if not found:
        terminal.note(f"{arguments.dir} has no transactional IDs yet")
    wall_ms = SystemClock().wall_ms()
    for number, transaction in enumerate(found):
        if number:
            terminal.line()
        age = (
            f" (open for {duration(max(0, wall_ms - transaction['since_ms']))})"
            if _is_open(transaction)
            else ""
        )
        terminal.line(
            f"{transaction['transactional_id']}: {transaction['state']} "
            f"since {when(transaction['since_ms'])}{age}; producer {transaction['producer_id']} "
            f"epoch {transaction['producer_epoch']}, timeout {duration(transaction['timeout_ms'])}"
        )
        if transaction["partitions"]:
            terminal.table(
                ("topic", "partition"),
                [(topic, str(partition)) for topic, partition in transaction["partitions"]],
            )
    return 0


def _document(transactional_id: str, state: TransactionState) -> dict[str, Any]:
    """Describe a transactional ID as a JSON object."""
    return {
        "transactional_id": transactional_id,
        "state": STATE_NAMES[state.state],
        "since_ms": state.started_ms if state.state is State.ONGOING else state.updated_ms,
        "producer_id": state.producer_id,
        "producer_epoch": state.producer_epoch,
        "timeout_ms": state.timeout_ms,
        "partitions": sorted([topic, number] for topic, number in state.partitions),
    }


def _is_open(document: dict[str, Any]) -> bool:
    return document["state"] in ("Ongoing", "PrepareCommit", "PrepareAbort")


def _note_abandoned(cluster: ReaderCluster, found: list[dict[str, Any]], terminal: Terminal) -> None:
    count = sum(map(_is_open, found))
    if count and cluster.owner is None:
        terminal.note(
            f"streamlog: {plural(count, 'transaction')} left open by a process that has exited; "
            "transactions of embedded producers end when the directory is next opened for writing, and "
            "those of Kafka clients when they time out"
        )


def _require_state(states: dict[str, TransactionState], name: str, directory: str) -> TransactionState:
    if name in states:
        return states[name]
    suggestion = closest(name, list(states))
    available = (
        f"available IDs: {', '.join(list(states)[:8])}"
        if states
        else "the directory has no transactional IDs yet"
    )
    hint = f"did you mean {suggestion!r}?" if suggestion else available
    raise CommandError(f"no transactional ID {name!r} in {directory}; {hint}")
