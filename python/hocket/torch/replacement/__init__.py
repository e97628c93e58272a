# SPDX-License-Identifier: Apache-2.0
"""HOCKET_REPLACE: runs a program that asks for Gloo on hocket. Internal."""
