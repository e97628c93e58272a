# SPDX-License-Identifier: Apache-2.0
# /// script
# dependencies = ["fedlab==1.3.0", "munch==4.0.0", "nvidia-ml-py==13.620.70", "tqdm==4.70.2"]
# [tool.client]
# no-deps = ["fedlab==1.3.0"]
# [tool.client.run]
# "FedAvg, a server and 2 clients" = "torchrun --nproc-per-node 3 $FILE"
# ///
"""Trains with FedLab's cross-process server and clients, and compares with a single process.

FedLab uses only send and recv. The server receives from any source while another thread sends, and
each receive buffer is longer than its message.
"""

import os
import sys
from unittest.mock import Mock, patch

import digits
import torch
from torch.nn.utils import parameters_to_vector
from torch.utils.data import DataLoader, Subset

# FedLab imports these for datasets that are unused here. pip's torchvision needs a CUDA torch.
UNUSED = ["pandas", "PIL", "sklearn.datasets", "torchvision"]
with patch.dict(sys.modules, dict.fromkeys(UNUSED, Mock())):
    from fedlab.contrib.algorithm import SGDClientTrainer, SyncServerHandler
    from fedlab.core.client import PassiveClientManager
    from fedlab.core.network import DistNetwork
    from fedlab.core.server import SynchronousServerManager

CLIENTS = 2
ROUNDS = 5


class Shards:
    """FedLab's dataset interface, with a disjoint share of the digits for each client."""

    def __init__(self) -> None:
        self.digits = digits.dataset()

    def get_dataloader(self, client: int, batch_size: int) -> DataLoader:
        share = Subset(self.digits, range(client, len(self.digits), CLIENTS))
        return DataLoader(share, batch_size)


def make_trainer() -> SGDClientTrainer:
    trainer = SGDClientTrainer(digits.network())
    trainer.setup_dataset(Shards())
    trainer.setup_optim(epochs=1, batch_size=digits.BATCH, lr=0.1)
    return trainer


def train_alone() -> torch.Tensor:
    """Returns the weights after the same rounds without communication."""
    trainer = make_trainer()
    weights = parameters_to_vector(digits.network().parameters()).detach()
    for _ in range(ROUNDS):
        updates = []
        for client in range(CLIENTS):
            trainer.local_process([weights], client)
            updates.append(trainer.model_parameters)
        weights = torch.stack(updates).mean(0)
    return weights


rank = int(os.environ["RANK"])
network = DistNetwork((os.environ["MASTER_ADDR"], os.environ["MASTER_PORT"]), CLIENTS + 1, rank)
if rank == 0:
    handler = SyncServerHandler(digits.network(), global_round=ROUNDS, sample_ratio=1)
    SynchronousServerManager(network, handler, mode="GLOBAL").run()
    torch.testing.assert_close(handler.model_parameters, train_alone(), rtol=0, atol=1e-6)
    print(f"the weights after {handler.round} rounds match those of a single process")
else:
    PassiveClientManager(network, make_trainer()).run()
