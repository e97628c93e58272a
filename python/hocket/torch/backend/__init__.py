# SPDX-License-Identifier: Apache-2.0
"""Process groups: their connection, operations and teardown. Internal."""
