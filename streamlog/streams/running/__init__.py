"""The engine that runs an application, and the views, reports and resets built on it."""
