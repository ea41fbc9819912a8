"""A process that reads through a HostShare, as one rank of an engine does."""

import hashlib
import json
import os
import select
import subprocess
import sys
from contextlib import contextmanager

import numpy as np

import holdfast
from holdfast.engines.vllm.loader.stored_model import StoredModel
from holdfast.engines.vllm.loader.tensor_reader import TensorReader
from holdfast.engines.vllm.loader.url import ModelUrl
from tests.support.client.blocks import keys
from tests.support.patience import PATIENT

WAIT_S = 120


def digest(data):
    return hashlib.sha256(data).hexdigest()


class Rank:
    """The parent's end. Each response has the bytes that the rank has `fetched` for it."""

    def __init__(self, local):
        reach = {
            "ADDRESS": local.address,
            "TENANT": local.tenant,
        }
        reach["KEY"] = f"file:{local.directory / 'tenant.key'}"
        self.process = subprocess.Popen(
            [sys.executable, "-m", __name__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=os.environ | {f"HOLDFAST_{name}": it for name, it in reach.items()},
            bufsize=0,
        )

    def start(self, do, **arguments):
        self.process.stdin.write(json.dumps([do, arguments]).encode() + b"\n")

    def response(self):
        assert select.select([self.process.stdout], [], [], WAIT_S)[0], "the rank hangs"
        return json.loads(self.process.stdout.readline())

    def ask(self, do, **arguments):
        self.start(do, **arguments)
        return self.response()


@contextmanager
def ranks_of(local, count):
    ranks = [Rank(local) for _ in range(count)]
    try:
        yield ranks
    finally:
        for rank in ranks:
            rank.process.kill()
            rank.process.communicate()


def together(ranks, do, **arguments):
    for rank in ranks:
        rank.start(do, **arguments)
    return [rank.response() for rank in ranks]


class _Child:
    def __init__(self, cluster):
        self._cluster = cluster

    def open(self, space, processes, lag):
        self._space = self._cluster.space(space)
        self._share = holdfast.HostShare(self._cluster, processes, lag=lag)
        return {}

    def get(self, prompts, deadline=WAIT_S):
        """Gets one list of block numbers after the other. Returns digests of samples of them."""
        place = np.zeros((len(prompts[0]), self._space.block_bytes), np.uint8)
        names, reasons, digests = keys(0, max(map(max, prompts)) + 1), {}, []
        with self._space.register(place) as region:
            for prompt in prompts:
                get = self._share.get(
                    self._space, names[prompt], region.blocks(), deadline=deadline
                )
                reasons |= get.result().reasons
                digests.append(digest(place[:, ::1021].tobytes()))
        return {"reasons": reasons, "digests": digests}

    def weights(self, url, workers, read_ahead_bytes, expert=""):
        with StoredModel(self._cluster, ModelUrl.parse(url)) as model:
            reader = TensorReader(
                model,
                list(model.files),
                read_ahead_bytes,
                lambda name: "expert" not in name or expert in name,
                workers=workers,
                is_common=lambda name: not expert or "expert" not in name,
            )
            headers = self._cluster.stats()["bytes_read"]
            digests = {tensor.name: digest(data) for tensor, data in reader}
        return {"digests": digests, "tensors": self._cluster.stats()["bytes_read"] - headers}


def main():
    with holdfast.connect(transport="tcp", timeouts=PATIENT) as cluster:
        child = _Child(cluster)
        for line in sys.stdin:
            do, arguments = json.loads(line)
            before = cluster.stats()["bytes_read"]
            response = getattr(child, do)(**arguments)
            response["fetched"] = cluster.stats()["bytes_read"] - before
            print(json.dumps(response), flush=True)


if __name__ == "__main__":
    main()
