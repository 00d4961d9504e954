"""A function of `update` that forgets its result does not delete the row."""

from dataclasses import dataclass
from functools import partial

import pytest

from streamlog.errors import ConfigError


@dataclass
class Cart:
    items: list[str]

    def add_item(self, item):
        self.items.append(item)

    def remove(self):
        return remove_last(self)


def add(cart, item="jam"):
    cart.items.append(item)


def remove_last(cart):
    cart.items.pop()
    return cart if cart.items else None


def add_and_delete(cart):
    cart.items.append("jam")
    return None  # noqa: RET501


def guarded(cart):
    if "tea" in cart.items:
        return
    return Cart(["tea"])


def without_else(cart):
    if cart and len(cart.items) > 5:
        return Cart(cart.items[:5])


def delegating(cart):
    if cart.items:
        return remove_last(cart)
    else:
        raise LookupError


def searching(cart):
    for _ in cart.items:
        return remove_last(cart)


def filling(cart):
    if cart.items:
        return cart
    cart.items.append("jam")


def only_read(cart):
    assert cart.items == ["tea"]


@pytest.fixture
def carts(cluster):
    table = cluster.declare_topic("carts", key=str, value=Cart, table=True, partitions=2)
    table.write(Cart(["tea"]), key="alice")
    return table


@pytest.mark.parametrize("key", ["alice", "absent"])
@pytest.mark.parametrize(
    "function",
    [
        add,
        partial(add, item="milk"),
        lambda cart: cart.items.append("jam"),
        lambda cart: cart.add_item("jam"),
        lambda cart: add(cart),
        lambda cart: setattr(cart, "items", ["jam"]),
    ],
)
def test_change_without_a_result_is_rejected(carts, function, key):
    with pytest.raises(ConfigError, match="return the row"):
        carts.update(key, function, default=Cart([]))
    assert carts.items() == [("alice", Cart(["tea"]))]


@pytest.mark.parametrize(
    "function",
    [
        remove_last,
        add_and_delete,
        only_read,
        delegating,
        searching,
        lambda cart: cart.remove(),
        lambda cart: None,
        lambda cart: remove_last(cart),
        lambda cart: [].append(cart),
        eval("lambda cart: None"),
    ],
)
def test_intended_deletion_is_accepted(carts, function):
    assert carts.update("alice", function) is None
    assert carts.items() == []


@pytest.mark.parametrize("function", [guarded, without_else])
def test_branch_without_a_result_is_rejected_if_there_is_a_row(carts, function):
    with pytest.raises(ConfigError, match="return the row"):
        carts.update("alice", function)
    assert carts.update("absent", function, default=Cart(["tea"])) is None
    assert carts.items() == [("alice", Cart(["tea"]))]


def test_branch_that_changes_the_default_is_rejected(carts):
    with pytest.raises(ConfigError, match="return the row"):
        carts.update("absent", filling, default=Cart([]))
