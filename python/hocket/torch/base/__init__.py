# SPDX-License-Identifier: Apache-2.0
"""What a backend builds on: settings, internal messages and records. Internal."""
