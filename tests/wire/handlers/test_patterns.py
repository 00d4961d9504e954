import re

import pytest

from streamlog.errors import InvalidRegularExpressionError
from streamlog.wire.handlers.patterns import Pattern

TEXTS = [
    "",
    "a",
    "b",
    "ab",
    "aab",
    "aaaa",
    "abab",
    "a.b",
    "a-1",
    "billing-7",
    "billing-77",
    "audit",
    "x\ny",
    "é",
]


@pytest.mark.parametrize(
    "expression",
    ["", "a", "a*", "a+b?", "(ab)*", "(?:a|b)+", "a{2}", "a{2,}b?", "(a|ab){1,2}", "a{0,4}?", "billing-.*|audit",
     r"billing-\d+", r"a\.b", "a.b", "[a-b]+", "[^a]", r"[\w-]+", "^a$", "^(audit|a)$", "a^b", "x$\ny", ".+", "(a*)*b",
     "(?P<name>a)b", "()*", "|a", "[]a]+", "a{", "x\\sy", r"[\[b]+"],
)  # fmt: skip
def test_pattern_matches_like_python_re(expression: str) -> None:
    pattern = Pattern(expression)
    for text in TEXTS:
        assert pattern.matches(text) == bool(re.fullmatch(expression, text, re.ASCII)), (expression, text)


@pytest.mark.parametrize(
    "expression",
    [
        "(",
        ")",
        "a)",
        "(a",
        "[a",
        "*",
        "a**",
        "a{3,2}",
        "\\",
        r"\bx",
        r"(a)\1",
        "(?=a)",
        "(?i)a",
        "[b-a]",
        "[[:alpha:]]",
    ],
)
def test_invalid_or_unsupported_expression_is_rejected(expression: str) -> None:
    with pytest.raises(InvalidRegularExpressionError):
        Pattern(expression)


@pytest.mark.parametrize("expression", ["(" * 99 + ")" * 99, "((a{99}){99}){99}", "((){999}){999}"])
def test_oversized_expression_is_rejected(expression: str) -> None:
    with pytest.raises(InvalidRegularExpressionError):
        Pattern(expression)


@pytest.mark.parametrize("expression", ["(a*)*b", "(a|a)*b", "a*a*a*a*a*a*a*a*b"])
def test_matching_does_not_backtrack_catastrophically(expression: str) -> None:
    """`re` would effectively never finish on these expressions."""
    assert not Pattern(expression).matches("a" * 2_000)
