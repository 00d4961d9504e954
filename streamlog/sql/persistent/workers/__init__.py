"""Run persistent and push queries, keep them in line with the catalogue, and report their errors."""
