# SPDX-License-Identifier: Apache-2.0
"""Process groups: their creation, operations and teardown. Internal."""
