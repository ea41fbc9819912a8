"""Stores a file as a block through NIXL's OBJ backend, and loads all and part of it again.

The arguments are the bucket, the file, and the size from which NIXL uses its CRT client.
"""

import os
import sys
import threading
from pathlib import Path

import numpy as np
from nixl_cu12 import nixl_agent, nixl_agent_config

bucket, file, crt_from_bytes = sys.argv[1:]
agent = nixl_agent("test", nixl_agent_config(backends=[]))
settings = {
    "bucket": bucket,
    "endpoint_override": os.environ["AWS_ENDPOINT_URL"],
    "scheme": "http",
    "crtMinLimit": crt_from_bytes,
}
agent.create_backend("OBJ", settings)


def transfer(operation, memory, offset=0):
    local = agent.register_memory([(memory.ctypes.data, memory.nbytes, 0, "")], "DRAM")
    remote = agent.register_memory([(offset, memory.nbytes, 1, "blocks/1")], "OBJ")
    handle = agent.initialize_xfer(operation, local.trim(), remote.trim(), agent.name)
    state = agent.transfer(handle)
    while state == "PROC":  # The test ends this process after a time.
        threading.Event().wait(0.01)
        state = agent.check_xfer_state(handle)
    assert state == "DONE"
    agent.release_xfer_handle(handle)
    agent.deregister_memory(remote)
    agent.deregister_memory(local)


block = np.frombuffer(Path(file).read_bytes(), np.uint8)
transfer("WRITE", block)
found = agent.query_memory([(0, 0, 1, "blocks/1"), (0, 0, 2, "blocks/2")], "OBJ", "OBJ")
assert [it is not None for it in found] == [True, False]
for offset, size in ((0, block.size), (4096, 100_000)):
    loaded = np.zeros(size, np.uint8)
    transfer("READ", loaded, offset)
    assert np.array_equal(loaded, block[offset : offset + size])
