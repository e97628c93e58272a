# SPDX-License-Identifier: Apache-2.0
"""What traces and the check of replicas need from PyTorch. Internal."""
