# SPDX-License-Identifier: Apache-2.0
"""The implementation of hocket.torch.checkpoint_on_failure. Internal."""
