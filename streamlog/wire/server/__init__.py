"""The network side of the listener: sockets, connections, memory limits and throttling."""
