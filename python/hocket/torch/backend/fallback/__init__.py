# SPDX-License-Identifier: Apache-2.0
"""The backend in Python, for hosts that cannot build the native one. Internal.

It bypasses PyTorch's dispatcher, and has these limits:

- It raises Invalid for dense CUDA tensors.
- It raises Unsupported for tensor subclasses without memory, fake tensors, dist calls under
  make_fx, split_group, merge_remote_group, and most short overloads of group methods.
- all_gather_into_tensor_out and DDP's built-in C++ fp16 hook fail inside PyTorch.
- The timeout of a send or receive starts when it is posted.
- PyTorch's debugging tools see nothing, and futures need the GIL.
- It cannot stand in for a ProcessGroupGloo that the program constructs, nor serve destructors that
  run while the interpreter ends.
- Before PyTorch 2.14, a mixed group is CPU-only, and "cpu:gloo,cuda:nccl" keeps Gloo on a GPU
  machine. Beside a vendor's plug-in, "gloo" stays on Gloo and "hocket" raises Unsupported.
"""
