"""`streamlog quotas`."""

from typing import Any

import streamlog


def test_quotas_are_set_listed_and_removed(cli: Any, store: str) -> None:
    cli("topics", "create", "a")
    assert "no quotas" in cli("quotas", "list").err
    both = ("--config", "producer_byte_rate=1048576", "--config", "request_percentage=12.5")
    assert cli("quotas", "alter", "--user", "alice", *both).text == (
        "producer_byte_rate=1048576, request_percentage=12.5\n"
    )
    default = ("--user-defaults", "--client", "etl", "--json")
    assert cli("quotas", "alter", *default, "--config", "consumer_byte_rate=5").json == {
        "user": "",
        "client_id": "etl",
        "quotas": {"consumer_byte_rate": 5},
    }
    with streamlog.open(store):  # while the directory has an owner
        lines = [line.split() for line in cli("quotas", "list").text.splitlines()]
    assert lines[1:] == [
        ["alice", "-", "producer_byte_rate", "1048576"],
        ["alice", "-", "request_percentage", "12.5"],
        ["<default>", "etl", "consumer_byte_rate", "5"],
    ]
    deletions = ("--delete-config", "producer_byte_rate", "--delete-config", "request_percentage")
    assert cli("quotas", "alter", "--user", "alice", *deletions).text == "no quotas\n"
    assert [one["user"] for one in cli("quotas", "list", "--json").json] == [""]


def test_invalid_arguments_are_reported(cli: Any) -> None:
    cli("topics", "create", "a")
    cli("quotas", "alter", "--user", "alice").failed(2, "nothing to alter")
    cli("quotas", "alter", "--config", "producer_byte_rate=1").failed(2, "no user or client given")
    cli("quotas", "alter", "--user", "a", "--config", "producer_byte_rate=much").failed(
        2, "expected a number"
    )
    cli("quotas", "alter", "--user", "a", "--user-defaults", "--config", "x=1").failed(2, "not allowed with")
    cli("quotas", "alter", "--client", "a", "--config", "producer_byte_rat=1").failed(1, "unknown quota")
