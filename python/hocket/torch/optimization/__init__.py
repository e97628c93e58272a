# SPDX-License-Identifier: Apache-2.0
"""HOCKET_OPTIMIZE: speeds up the training steps of an unchanged program."""
