"""Dynamo's KV indexer. It listens on every address, so it runs in a network namespace of its own.

Reads a line of JSON at a time and answers each with one. The first names the block size and a
folder, where the indexer subscribes to the Unix sockets `1` and `2`. Worker 1 is an engine that the
case starts. Worker 2 is this driver, which publishes the batches of `publish` requests. `query`
returns how many tokens of a prompt the indexer credits to each worker.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import urllib.request
from typing import Any

import zmq

from holdfast.local_cluster.waiting import wait_for

RESULT = "HOLDFAST_RESULT "
PORT = 8090
MODEL = "tiny"
START_S = 60.0
_INSIDE = "--inside-namespace"


def query(tokens: list[int]) -> Any:
    """Returns the indexer's matches by worker, or None while it does not listen."""
    body = json.dumps({"token_ids": tokens, "model_name": MODEL}).encode()
    request = urllib.request.Request(
        f"http://127.0.0.1:{PORT}/query", body, {"Content-Type": "application/json"}
    )
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(request, timeout=START_S) as reply:
            return json.load(reply)
    except OSError:
        return None


def serve(publisher: Any) -> None:
    """Answers requests until the input ends."""
    sequence = 0
    for line in sys.stdin:
        asked, answer = json.loads(line), {}
        if asked["do"] == "publish":
            batch = bytes.fromhex(asked["batch"])
            publisher.send_multipart([b"", sequence.to_bytes(8, "big"), batch])
            sequence += 1
        else:
            answer = query(asked["tokens"])["instances"]
        print(RESULT + json.dumps(answer), flush=True)


def main() -> None:
    """Enters a new network namespace, and starts the indexer there."""
    if _INSIDE not in sys.argv:
        unshare = ["unshare", "--net", *([] if os.geteuid() == 0 else ["--map-root-user"])]
        os.execvp("unshare", [*unshare, sys.executable, "-u", __file__, _INSIDE])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True, timeout=START_S)
    asked = json.loads(sys.stdin.readline())
    folder = asked["folder"]
    command = [
        *(sys.executable, "-m", "dynamo.indexer", "--port", str(PORT), "--model-name", MODEL),
        *("--block-size", str(asked["block_tokens"]), "--threads", "1"),
        *("--workers", f"1=ipc://{folder}/1,2=ipc://{folder}/2"),
    ]
    with zmq.Context() as context, context.socket(zmq.XPUB) as publisher:
        publisher.linger = 0
        publisher.bind(f"ipc://{folder}/2")
        indexer = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sys.stderr)
        try:
            assert publisher.poll(int(START_S * 1000)), "the indexer did not subscribe"
            wait_for("Dynamo's indexer", lambda: query([1]), START_S)
            print(RESULT + json.dumps({}), flush=True)
            serve(publisher)
        finally:
            indexer.kill()
            indexer.wait(START_S)


if __name__ == "__main__":
    main()
