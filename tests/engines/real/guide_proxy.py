"""Runs the proxy that docs/guides/prefill-decode.md prints, and asks it for completions."""

from __future__ import annotations

import json
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import Request, urlopen

from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from tests.engines.real.vllm_engine import Output, Prompt

_GUIDE = Path(__file__).resolve().parents[3] / "docs/guides/prefill-decode.md"
_WAIT_S = 120.0


@contextmanager
def guide_proxy(python: Path, directory: Path, prefill: str, decode: str) -> Iterator[str]:
    """Yields the URL of a proxy for the servers at the URLs `prefill` and `decode`."""
    (code,) = re.findall(r"^```python\n(.*?)^```", _GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    script, (port,) = directory / "proxy.py", free_ports(1)
    script.write_text(code)

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    command = [python, script, str(port), prefill, decode]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            wait_for("the proxy", listens, _WAIT_S)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def complete(url: str, prompt: Prompt, max_tokens: int) -> Output:
    """Returns a server's greedy completion of `prompt`."""
    body = {
        "prompt": list(prompt.tokens),
        "max_tokens": max_tokens,
        "temperature": 0.0,
        "ignore_eos": True,
        "logprobs": 1,
        "return_token_ids": True,
        "return_tokens_as_token_ids": True,
    }
    headers = {"Content-Type": "application/json"}
    request = Request(f"{url}/v1/completions", json.dumps(body).encode(), headers)
    with urlopen(request, timeout=_WAIT_S) as response:
        (choice,) = json.load(response)["choices"]
    return Output(choice["token_ids"], choice["logprobs"]["token_logprobs"])
