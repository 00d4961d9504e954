"""Functions with the wrong parameters are rejected when the topology is built."""

from functools import partial

import pytest

from streamlog.errors import ConfigError
from streamlog.streams.rows.signatures import check_signature


class Model:
    def predict(self, value): ...


@pytest.mark.parametrize(
    "function",
    [
        lambda value: 1,
        lambda value, digits=2: 1,
        lambda *values: 1,
        lambda value, *, digits=2: 1,
        *(str.upper, len, Model().predict, Model, partial(max, 3)),
    ],
)
def test_callables_that_accept_one_argument_pass(function):
    check_signature(function, "map", ["value"])


@pytest.mark.parametrize("function", [lambda: 1, lambda key, value: 1, lambda key, value, *more: 1])
def test_functions_with_the_wrong_arity_are_rejected(function):
    with pytest.raises(ConfigError, match=r"map calls its function with \(value\)"):
        check_signature(function, "map", ["value"])
