"""`consume` prints what the log has, and warns about the duplicates that resending dead letters added."""

import pytest

import streamlog
from streamlog.cli.commands import consume
from tests.sql.pull.resent_orders import FAILING, IDS, fail_and_resend, send_orders

WARNING = f"topic 'orders': the output has {len(FAILING)} duplicates"


def prepare(store, **options):
    with streamlog.open(store, sync="off") as cluster:
        send_orders(cluster, [("trace", b"1")], **options)
        fail_and_resend(cluster)


@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_one_warning_has_the_number_of_duplicates(run_process, store, policy):
    prepare(store, cleanup_policy=policy)
    result = run_process("consume", "orders")
    assert len(result.out.splitlines()) == len(IDS) + len(FAILING)
    (line,) = result.err.splitlines()
    assert line.startswith(WARNING) and line.endswith("[resent-duplicates]")


def test_duplicates_of_all_polls_are_added_up(cli, store, caplog, monkeypatch):
    prepare(store)
    monkeypatch.setattr(consume, "POLL_RECORDS_MAX", 1)
    cli("consume", "orders")
    assert WARNING in caplog.text


@pytest.mark.parametrize(
    ("options", "warns"),
    [
        (["--group", "shipping"], True),
        (["--follow", "--max", "44"], True),
        (["--group", "billing"], False),
        (["--to", "20"], False),
        (["--ignore-warnings", "resent-duplicates"], False),
    ],
)
def test_only_duplicates_that_are_printed_for_another_reader_count(cli, store, caplog, options, warns):
    prepare(store)
    assert cli("consume", "orders", *options).out
    assert ("[resent-duplicates]" in caplog.text) == warns


def test_remedy_exports_each_record_once(cli, store):
    prepare(store)
    assert len(cli("sql", "SELECT value FROM orders", "--json").json) == len(IDS)
