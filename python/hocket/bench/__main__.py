# SPDX-License-Identifier: Apache-2.0
"""Entry point of python -m hocket.bench."""

import sys

from hocket.bench import main

if __name__ == "__main__":
    sys.exit(main())
