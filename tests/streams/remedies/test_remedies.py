"""Advice is code: provoke each message that names a remedy, do what it says, and compare with plain Python."""

import re
from inspect import signature

import pytest

from streamlog import pitfalls
from streamlog.streams.deployment.findings import Kind
from tests.sql.persistent.workers.chained_queries import driven, stopped  # noqa: F401 (fixtures)
from tests.streams.remedies import (  # noqa: F401 (they register the scenarios)
    applications,
    chains,
    findings,
    lookups,
    operations,
    queries,
    registered,
    values,
)
from tests.streams.remedies.inventory import remedies
from tests.streams.remedies.shop import SCENARIOS, Shop


@pytest.mark.parametrize(
    ("scenario", "expires"),
    [
        # The scenarios with expired input have the most steps, so they are the ones that always run.
        pytest.param(
            scenario,
            expires,
            id=scenario.__name__ + "-expired" * expires,
            marks=[pytest.mark.long] * (not expires),
        )
        for scenario, (_, can_expire) in SCENARIOS.items()
        for expires in sorted({False, can_expire})
    ],
)
def test_advice_gives_the_right_result(cluster, request, scenario, expires):
    shop = Shop(cluster, expires)
    _, *fixtures = (
        name for name, each in signature(scenario).parameters.items() if each.default is each.empty
    )
    scenario(shop, *map(request.getfixturevalue, fixtures))
    messages = "\n".join([*shop.messages, *pitfalls.take()])
    for fragment in SCENARIOS[scenario][0]:
        assert re.search(".*".join(map(re.escape, fragment.split("{}"))), messages), fragment


def test_every_remedy_has_a_scenario():
    every = set(remedies())
    messages = set(every)
    for fragment in {fragment for fragments, _ in SCENARIOS.values() for fragment in fragments}:
        matches = [fragment] if fragment in every else [message for message in every if fragment in message]
        assert len(matches) == 1, f"{fragment!r} must identify one message, but matches {matches}"
        messages.discard(matches[0])
    assert not messages, "add a scenario that follows each of these:\n" + "\n".join(sorted(messages))


def test_every_kind_of_finding_is_provoked():
    without_calls = {Kind.REMOVED, Kind.GROWN, Kind.RUNNING, Kind.OWNER}
    in_applications = {Kind.RESTORED, Kind.UPGRADED, Kind.WAITING, Kind.UNDELETED}
    in_test_additions = {Kind.EXTENDED, Kind.OUTDATED, Kind.UNFILLED}
    assert set(Kind) - findings.PROVOKED == without_calls | in_applications | in_test_additions
