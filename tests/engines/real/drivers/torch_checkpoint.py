"""Two processes save and load a sharded checkpoint of PyTorch, as docs/guides/weights.md shows."""

from __future__ import annotations

import json
import sys
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.checkpoint._fsspec_filesystem import FsspecWriter
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.tensor import Shard, distribute_tensor

import holdfast

RESULT = "HOLDFAST_RESULT "
PROCESSES = 2


def whole() -> torch.Tensor:
    return torch.randn(1024, 768, generator=torch.Generator().manual_seed(1))


def train(rank: int, rendezvous: str) -> None:
    """Saves rows and loads columns, so that each process needs the file of the other one."""
    dist.init_process_group("gloo", f"file://{rendezvous}", timedelta(seconds=120), PROCESSES, rank)
    mesh = init_device_mesh("cpu", (PROCESSES,))
    state = {"weight": distribute_tensor(whole(), mesh, [Shard(0)]), "step": 100}
    dcp.save(state, checkpoint_id="holdfast://models/plain")
    dcp.save(state, storage_writer=FsspecWriter("holdfast://models/step-100", sync_files=False))
    for name in ("plain", "step-100"):
        empty = distribute_tensor(torch.zeros_like(whole()), mesh, [Shard(1)])
        loaded = {"weight": empty, "step": 0}
        dcp.load(loaded, checkpoint_id=f"holdfast://models/{name}")
        assert torch.equal(loaded["weight"].to_local(), whole().chunk(PROCESSES, 1)[rank])
        assert loaded["step"] == 100
    dist.destroy_process_group()


def main() -> None:
    rendezvous = Path(json.loads(sys.stdin.readline())["rendezvous"])
    torch.multiprocessing.spawn(train, (str(rendezvous),), PROCESSES)
    with holdfast.connect() as cluster:
        volume = cluster.volume("models")
        files = [entry.path for entry in volume.list("step-100/", recursive=True) if entry.is_file]
        volume.snapshot("saved")
        volume.delete("step-100", recursive=True)
    loaded = {"weight": torch.zeros_like(whole())}
    dcp.load(loaded, checkpoint_id="holdfast://models@saved/step-100")
    wanted = [f"step-100/{name}" for name in (".metadata", "__0_0.distcp", "__1_0.distcp")]
    checks = {
        "a file for each process": (files, wanted),
        "one process loads it from a snapshot": (torch.equal(loaded["weight"], whole()), True),
    }
    print(RESULT + json.dumps(checks), flush=True)


if __name__ == "__main__":
    main()
