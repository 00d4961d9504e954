"""The partitions of one broker: producing, reading, deleting and checkpointing."""
