"""Record input and output for commands: formats, templates, keys and offsets."""
