"""The steps that bring a stored query up to date at its start: to the current rules, and to its topic's class."""
