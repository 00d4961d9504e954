"""Job queues on share groups: `ShareGroup`, `ShareConsumer` and the workers of `run`."""
