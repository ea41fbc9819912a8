"""The cost of TLS on the data path, with its bound."""

from __future__ import annotations

from bench import encryption
from bench.figure import Bound, Figure

CPU_BOUND = Bound(2.2, 1.9, at_least=False)


def measure(pairs: int) -> list[Figure]:
    """Figures of gets and puts over TCP, and the CPU ratio of whichever of them costs more."""
    figures = {figure.name: figure for figure in encryption.measure_tls(pairs)}
    ratios = {kind: figures[f"tls_{kind}_cpu_vs_plain"] for kind in ("get", "put")}
    worse = max(ratios.values(), key=lambda figure: figure.median)
    beside = {kind: f"{figure.median:.2f}" for kind, figure in ratios.items()}
    return [*figures.values(), Figure("tls_cpu_vs_plain", "", worse.values, CPU_BOUND, beside)]
