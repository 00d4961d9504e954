"""A foreign-key join applies the error policy to single pairs of a batch."""

from streamlog.streams import col
from tests.streams.driving import drive, last_values


def test_failed_pair_is_skipped_among_matched_and_unmatched_rows():
    def build(app):
        orders, users = app.table("orders", value="json"), app.table("users", value="json")
        orders.join(users, lambda order, user: user // order["n"], on=col.owner).to("out")
        return ["out"]

    orders = [("ann", 1), *((f"unknown-{n}", 1) for n in range(6)), ("ann", 0), ("ann", 2), ("ann", 3)]
    script = [("users", 12, "ann", 0)]
    script += [("orders", {"owner": owner, "n": n}, f"k{at}", at + 1) for at, (owner, n) in enumerate(orders)]
    written = drive(build, script, "all at once", {"orders": 2, "users": 2}, on_error="skip")
    assert last_values(written["out"]) == {"k0": 12, "k8": 6, "k9": 4}
