"""The demos that `streamlog demo` runs."""
