"""Reads a data set, and saves and loads checkpoints, through PyTorch's S3 connector.

The argument is the bucket. It prints the size of each object of the data set.
"""

import json
import os
import sys
from pathlib import Path

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from s3torchconnector import S3Checkpoint, S3IterableDataset, S3MapDataset
from s3torchconnector.dcp import S3StorageReader, S3StorageWriter

ROOT, REGION = f"s3://{sys.argv[1]}", os.environ["AWS_REGION"]
WEIGHTS = torch.arange(3 << 20, dtype=torch.float32)
"""They need more than one part."""


def size_of(reader):
    return reader.key, len(reader.read())


def save_and_load(rank, ranks):
    """Each process saves its own tensor, and loads that of its neighbor."""
    dist.init_process_group("gloo", Path("peers").resolve().as_uri(), rank=rank, world_size=ranks)
    path = f"{ROOT}/step-1"
    dcp.save({f"of {rank}": WEIGHTS + rank}, storage_writer=S3StorageWriter(REGION, path))
    other = (rank + 1) % ranks
    loaded = {f"of {other}": torch.zeros_like(WEIGHTS)}
    dcp.load(loaded, storage_reader=S3StorageReader(REGION, path))
    assert torch.equal(loaded[f"of {other}"], WEIGHTS + other)
    dist.destroy_process_group()


if __name__ == "__main__":
    options = {"region": REGION, "transform": size_of}
    sizes = dict(iter(S3IterableDataset.from_prefix(f"{ROOT}/train/", **options)))
    by_index = S3MapDataset.from_prefix(f"{ROOT}/train/", **options)
    assert dict(by_index[it] for it in range(len(by_index))) == sizes
    checkpoint = S3Checkpoint(REGION)
    with checkpoint.writer(f"{ROOT}/whole.pt") as writer:
        torch.save(WEIGHTS, writer)
    with checkpoint.reader(f"{ROOT}/whole.pt") as reader:
        assert torch.equal(torch.load(reader), WEIGHTS)
    torch.multiprocessing.spawn(save_and_load, (2,), nprocs=2)
    print(json.dumps(sizes))
