# SPDX-License-Identifier: Apache-2.0
"""Builds and selects the C++ extension in native/. Internal."""
