"""Brokers and their cluster: the layer that connects the rules in `core` to the logs in `storage`."""
