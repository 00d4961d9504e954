"""The client backend for brokers that run in this process."""
