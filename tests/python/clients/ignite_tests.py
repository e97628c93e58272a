# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = [
#     "pytorch-ignite==0.5.5",
#     "pytest-order==1.5.0", "pytest-timeout==2.4.0", "pytest-xdist==3.8.0",
#     "clearml==2.1.12", "dill==0.4.1", "fairlearn==0.15.0", "matplotlib==3.11.2", "nltk==3.10.4",
#     "pandas==3.1.2", "pycocotools==2.0.11", "ranx==0.3.21", "scikit-image==0.26.0",
#     "scikit-learn==1.9.1", "scipy==1.17.1", "tqdm==4.70.2",
# ]
# [tool.client]
# source = "pytorch-ignite==0.5.5"
# [tool.client.run]
# "its distributed tests" = """
#     NUMBA_DISABLE_JIT=1 pytest -m distributed --continue-on-collection-errors"""
# "the same by 2 processes" = """
#     NUMBA_DISABLE_JIT=1 WORLD_SIZE=2 pytest --dist=each --tx '2*popen//python=python' \
#     -m distributed --continue-on-collection-errors"""
# [tool.client.quick]
# ///
"""Without torchvision, which is only for GPUs where pip finds it, some tests fail on gloo too."""
