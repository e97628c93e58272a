# SPDX-License-Identifier: Apache-2.0
"""Runs the tests of `make compat`. Arguments go to pytest."""

import sys

import pytest
from releases import HERE

sys.exit(pytest.main([str(HERE), "-q", "--tb=short", "-p", "no:cacheprovider", *sys.argv[1:]]))
