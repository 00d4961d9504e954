"""The CPU time of everyday operations, with one ordinary choice changed at a time."""
