"""Measures chosen stores, for tuning: prints rates, and the processor time of each process."""

from __future__ import annotations

import argparse
import signal
from statistics import median

from bench.peers.gateways import mount, s3
from bench.peers.gateways.store import HOLDFAST, rate_text
from bench.peers.gateways.stores import MOUNTABLE
from bench.peers.isolation import enter_private_namespaces

_BYTE_LOADS = ("put_large", "get_large", "write", "read")


def main() -> None:
    """Runs one part, and prints a line for each load and store."""
    parser = argparse.ArgumentParser(prog="python -m bench.peers.gateways", description=__doc__)
    parts = parser.add_subparsers(required=True)
    for name, module, stores in (("s3", s3, s3.ALL_STORES), ("mount", mount, MOUNTABLE)):
        part = parts.add_parser(name)
        part.add_argument("--stores", nargs="+", choices=stores, default=[HOLDFAST])
        part.add_argument("--only", nargs="+", choices=module.GROUPS, default=module.GROUPS)
        part.add_argument("--rounds", type=int, default=3)
        part.set_defaults(sample=module.sample)
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    enter_private_namespaces()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # to remove the temporary files
    results = arguments.sample(arguments.stores, arguments.rounds, arguments.only)
    for load, by_store in results.items():
        is_bytes = load in _BYTE_LOADS
        for store, samples in by_store.items():
            rate = rate_text(median(it.rate for it in samples), is_bytes)
            used = {name: median(it.cpu_s[name] for it in samples) for name in samples[0].cpu_s}
            cpu = ", ".join(
                f"{name} {seconds * 1e9:.2f} s/GB" if is_bytes else f"{name} {seconds * 1e6:.0f} us"
                for name, seconds in used.items()
            )
            print(f"{load:10} {store:18} {rate:>10}   CPU: {cpu}")


if __name__ == "__main__":
    main()
