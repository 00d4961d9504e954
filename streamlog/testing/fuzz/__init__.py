"""The simulation fuzzer, which runs random workloads and faults against a simulated cluster."""
