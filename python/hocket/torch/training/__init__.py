# SPDX-License-Identifier: Apache-2.0
"""Helpers that a training program calls: DDP's hooks, local SGD and shared tensors. Internal."""
