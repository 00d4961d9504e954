"""The brokers of one directory as a cluster: opening, faults, the network, dispatching and housekeeping."""
