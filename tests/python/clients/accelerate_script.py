# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["accelerate==1.15.0"]
# [tool.client.run]
# "its test_script.py" = """
#     ACCELERATE_USE_CPU=true torchrun --nproc-per-node 2 \
#     -m accelerate.test_utils.scripts.test_script"""
# ///
"""What `accelerate test` runs, which starts only one process on a CPU."""
