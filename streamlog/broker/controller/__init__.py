"""The metadata log and the controller: topics, options, leases, elections and in-sync replica sets."""
