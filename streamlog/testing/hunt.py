"""The entry point of `python -m streamlog.testing.hunt`, which runs the simulation fuzzer."""

import sys

from streamlog.testing.fuzz.hunt import main

if __name__ == "__main__":
    sys.exit(main())
