"""Kafka's logic without I/O: state machines that take events and return decisions."""
