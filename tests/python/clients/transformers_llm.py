# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["transformers==5.23.0"]
# [tool.client]
# download = """\
#     hf download HuggingFaceTB/SmolLM2-135M-Instruct --quiet \
#     --include '*.json' --include '*.txt' --include 'model.safetensors'"""
# [tool.client.run]
# "SmolLM2, tensor-parallel generation" = """\
#     torchrun --nproc-per-node 2 -m torch_llm_generate --backend gloo"""
# "SmolLM2, FSDP2 fine-tuning" = """\
#     torchrun --nproc-per-node 2 -m torch_llm_finetune --backend gloo"""
# [tool.client.quick]
# "SmolLM2, tensor-parallel generation" = """\
#     torchrun --nproc-per-node 2 -m torch_llm_generate --backend gloo --tokens 16"""
# "SmolLM2, FSDP2 fine-tuning" = """\
#     torchrun --nproc-per-node 2 -m torch_llm_finetune --backend gloo --steps 3"""
# ///
"""Runs examples/torch_llm_*.py, which download a pretrained model of 270 MB."""
