"""`consume` prints a resent dead letter only for the group that has failed on it."""

import pytest

import streamlog
from tests.sql.pull.resent_orders import FAILING, IDS, fail_and_resend, send_orders


@pytest.mark.parametrize(
    ("options", "count"),
    [([], len(IDS)), (["--group", "shipping"], len(IDS)), (["--group", "billing"], len(FAILING))],
)
def test_copies_are_printed_only_for_their_group(cli, store, options, count):
    with streamlog.open(store, sync="off") as cluster:
        send_orders(cluster, [("trace", b"1")])
        fail_and_resend(cluster)
    result = cli("consume", "orders", *options)
    assert (len(result.out.splitlines()), result.err) == (count, "")
