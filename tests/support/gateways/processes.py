"""Gateways as processes of their own, with their logs and their memory."""

import contextlib
import json
import re
from dataclasses import dataclass
from pathlib import Path

from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.runtime.key_lookup import token_from_secret
from tests.support.processes import start_command

WAIT_S = 120
MIB = 1 << 20


@dataclass
class GatewayProcess:
    pid: int
    log: Path
    address: str = ""

    @property
    def url(self):
        return f"http://{self.address}"

    @contextlib.contextmanager
    def growing_by_less_than(self, limit_bytes):
        """Checks the peak of the process's resident memory during its body."""
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")
        before = self._peak_bytes()
        yield
        assert self._peak_bytes() - before < limit_bytes

    def _peak_bytes(self):
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) << 10


@contextlib.contextmanager
def gateway_processes(served, folder, **options):
    """Yields gateways by name. Each value of `options` has the further arguments of one."""
    token = folder / "token"
    secret = f"file:{served.secret_path}"
    token.write_text(token_from_secret(secret)())
    shared = ["--address", served.address, "--listen", "127.0.0.1:0", "--token", f"file:{token}"]
    gateways = {}
    with contextlib.ExitStack() as stack:
        for name, own in options.items():
            command = ["gateway", name, *shared, *own, "--grace", "0s", "--deadline", "60"]
            log = folder / f"{name}.log"
            log.unlink(missing_ok=True)
            child = start_command(command, log, modules=[f"holdfast_gateways.{name}.daemon"])
            stack.callback(child.wait, WAIT_S)
            stack.callback(child.terminate)
            gateways[name] = GatewayProcess(child.pid, log)
        for gateway in gateways.values():
            gateway.address = _address_in(gateway.log)
        yield gateways


def _address_in(log):
    def lines():
        return [it for it in log.read_text().splitlines() if '"event": "serving"' in it]

    wait_for(f"a gateway to serve, in {log}", lines, WAIT_S)
    return json.loads(lines()[0])["listen"]
