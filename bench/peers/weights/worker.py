"""Loads a checkpoint once for each line of its input, in the environment of one system.

A line has the keyword arguments of a loader, as JSON. The response has the seconds, the processor
seconds, the bytes, and with "verify" the CRC-32 of each tensor.
"""

from __future__ import annotations

import json
import os
import sys
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Tensors = Iterator[tuple[str, Any]]
"""Names, and arrays of bytes."""


def from_volume(url: str, workers: int = 1, assets: Path | None = None) -> Tensors:
    """As the load format `holdfast` reads, from a new connection on. `assets` is the folder for the
    local copy that the workers of a host share."""
    from holdfast.engines.vllm.loader.settings import LoaderSettings
    from holdfast.engines.vllm.loader.stored_model import StoredModel
    from holdfast.engines.vllm.loader.tensor_reader import TensorReader
    from holdfast.engines.vllm.loader.url import ModelUrl
    from holdfast_kvstore.objects.weights import SAFETENSORS

    settings = LoaderSettings(transport="tcp")
    with settings.connect() as cluster, StoredModel(cluster, ModelUrl.parse(url)) as model:
        if assets is not None:
            model.local_copy(assets)
        files = [name for name in model.files if name.endswith(SAFETENSORS)]
        for tensor, data in TensorReader(model, files, settings.read_ahead_bytes, workers=workers):
            yield tensor.name, data


def from_streamer(
    urls: list[str], owned: bool, environment: dict[str, str], distributed: bool = False
) -> Tensors:
    """As the load format `runai_streamer` reads, from a new streamer on."""
    import torch
    from runai_model_streamer import SafetensorsStreamer

    os.environ.update(environment)
    try:
        with SafetensorsStreamer() as streamer:
            streamer.stream_files(urls, is_distributed=distributed, owned=owned)
            for name, tensor in streamer.get_tensors():
                yield name, tensor.view(torch.uint8).numpy()
    finally:
        for name in environment:
            del os.environ[name]


def main() -> None:
    """Responds to lines until the input ends."""
    load: Any = {"holdfast": from_volume, "streamer": from_streamer}[sys.argv[1]]
    for line in sys.stdin:
        arguments = json.loads(line)
        verify, nbytes, checksums = arguments.pop("verify"), 0, {}
        began_s, began_cpu_s = time.perf_counter(), time.process_time()
        for name, data in load(**arguments):
            nbytes += data.nbytes
            if verify:
                checksums[name] = zlib.crc32(data)
        response = {
            "seconds": time.perf_counter() - began_s,
            "cpu_s": time.process_time() - began_cpu_s,
            "nbytes": nbytes,
            "checksums": checksums,
        }
        print(json.dumps(response), flush=True)


if __name__ == "__main__":
    main()
