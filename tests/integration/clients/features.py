"""The scenario that tests each feature of a client."""

from tests.integration.clients import administration, failovers, scenarios

SCENARIOS = {**vars(administration), **vars(failovers), **vars(scenarios)}
