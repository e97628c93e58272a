# SPDX-License-Identifier: Apache-2.0
"""The backend in Python, for hosts that cannot build the native one. Internal."""
