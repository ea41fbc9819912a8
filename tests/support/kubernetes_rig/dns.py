"""The cluster's DNS without kube-proxy: a Service's name gives its pods' addresses.

It runs on the node, and forwards nothing.
"""

import socket
import time
from contextlib import suppress

from api import Api

_DOMAIN = "svc.cluster.local"
_HEADER_BYTES = 12
_TYPE_A = b"\0\1"
_RECORD = b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4"
"""An address of the name in the question, valid for a second."""


def addresses(api: Api) -> dict[str, list[str]]:
    found = {f"kubernetes.default.{_DOMAIN}": ["10.96.0.1"]}
    for group in api.items("/apis/discovery.k8s.io/v1/endpointslices"):
        service = "{labels[kubernetes.io/service-name]}.{namespace}".format(**group["metadata"])
        for it in group["endpoints"] or ():
            if it["conditions"].get("ready"):
                for name in (service, f"{it.get('hostname')}.{service}"):
                    found.setdefault(f"{name}.{_DOMAIN}", []).extend(it["addresses"])
    return found


def answer(query: bytes, table: dict[str, list[str]]) -> bytes:
    end, labels = _HEADER_BYTES, []
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode().lower())
        end += length + 1
    known = table.get(".".join(labels))
    found = known if known and query[end + 1 : end + 3] == _TYPE_A else []
    header = query[:2] + bytes([0x85, 0x80 if known else 0x83, 0, 1, 0, len(found), 0, 0, 0, 0])
    records = b"".join(_RECORD + socket.inet_aton(it) for it in found)
    return header + query[_HEADER_BYTES : end + 5] + records


def main() -> None:
    api, table, read_at_s = Api.through_proxy("/run/rig/api.sock"), {}, 0.0
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("10.244.0.1", 53))
    while True:
        query, peer = server.recvfrom(512)
        with suppress(OSError):  # The client asks again.
            if time.monotonic() - read_at_s > 1:
                table, read_at_s = addresses(api), time.monotonic()
            server.sendto(answer(query, table), peer)


if __name__ == "__main__":
    main()
