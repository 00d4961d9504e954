"""The warning for a group or queue whose hold has not kept a table's changes. The cleaner and the group log it."""

from streamlog import pitfalls


def warn_of_missed_changes(kind: str, name: str, table: str) -> None:
    message = (
        f"replaced or expired rows were removed before the {kind} had read them. Its hold keeps no row beyond the "
        "table's retention, and no replaced rows once they exceed 1 GiB and ten times the live rows, or the store "
        "is full"
    )
    remedy = f"The {kind} continues with the current rows and the deletions. Run it more often, or delete it"
    pitfalls.warn("records-missed", f"{kind} {name!r} on table {table!r}", message, count=0, remedy=remedy)
