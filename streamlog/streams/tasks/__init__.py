"""Tasks: their input, stream time and stores, and how those are restored after a restart."""
