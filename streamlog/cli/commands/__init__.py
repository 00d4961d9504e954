"""The subcommands. Each registers its parser with `add_parser(commands)`."""
