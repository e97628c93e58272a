# SPDX-License-Identifier: Apache-2.0
"""The implementation of hocket.torch.FaultTolerant. Internal."""
