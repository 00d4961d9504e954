import pytest

for module in ("scenarios", "failovers", "administration"):
    pytest.register_assert_rewrite(f"tests.integration.clients.{module}")
