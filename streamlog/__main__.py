"""Run the `streamlog` command line as `python -m streamlog`."""

import sys

from streamlog.cli import run_as_process

if __name__ == "__main__":
    sys.exit(run_as_process())
