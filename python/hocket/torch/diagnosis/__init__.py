# SPDX-License-Identifier: Apache-2.0
"""What `hocket why`, traces and the check of replicas need from PyTorch. Internal."""
