# SPDX-License-Identifier: Apache-2.0
"""Pickles the public names of hocket.torch and a hook with its state ("save"), or loads them."""

import os
import pickle
import sys
from pathlib import Path

import torch
import torch.distributed as dist

names, objects = (Path(f"{kind}{os.environ['RANK']}") for kind in ("names", "objects"))
if sys.argv[1] == "load":
    stored = pickle.loads(names.read_bytes())  # this has to import the package

import hocket.torch as package  # noqa: E402

dist.init_process_group("hocket")
group = dist.new_group()
if sys.argv[1] == "save":
    names.write_bytes(pickle.dumps({name: getattr(package, name) for name in package.__all__}))
    state = package.WireState(wire="int4")
    if hasattr(state, "__setstate__"):  # 0.2 cannot pickle a group
        state.group = group
    torch.save([state, package.wire_hook], objects)
    torch.save(package.Options(transport="tcp"), f"{objects}.options")
else:
    assert len(stored) > 10 and all(getattr(package, name) is stored[name] for name in stored)

with torch.serialization.safe_globals([package.Options]):
    assert torch.load(f"{objects}.options", weights_only=True).transport == "tcp"
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(64, 4, bias=False))
model.register_comm_hook(*torch.load(objects, weights_only=False))
model(torch.arange(64.0) + dist.get_rank()).sum().backward()
if dist.get_rank() == 0:
    print(model.module.weight.grad.tolist())
dist.destroy_process_group()
