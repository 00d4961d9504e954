"""The name under which programs and pickles of version 0.1 find `FlowStep`."""

from streamlog.client.services.flow_registry import FlowStep

__all__ = ["FlowStep"]
