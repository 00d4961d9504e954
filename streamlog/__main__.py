"""Run the `streamlog` command line as `python -m streamlog`."""

import sys

from streamlog.cli import main

if __name__ == "__main__":
    sys.exit(main())
