"""The client side of consumer groups: `ConsumerGroup`, committed offsets, and workers that run handlers."""
