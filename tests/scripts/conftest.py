"""`pytest tests/scripts --rewrite` replaces the scripts' expected output with the actual output."""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="update the expected output of the golden scripts"
    )
