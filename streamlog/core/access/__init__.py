"""Access control logic: ACLs, SCRAM credentials and client quotas."""
