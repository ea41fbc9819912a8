"""`python -m bench.peers.chart`: draws the results of `make bench-peers` for the manual."""

from __future__ import annotations

import argparse
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from matplotlib.figure import Figure

ROWS = {
    "kv_get_vs_best_peer": "KV get of 32 x 1 MiB / the best KV store",
    "kv_put_vs_best_peer": "KV put of 32 x 1 MiB / the best KV store",
    "kv_small_get_vs_best_peer": "KV get of 64 KiB / the best KV store",
    "weights_load_vs_streamer": "Loading weights / Run:ai's streamer on MinIO",
    "s3_put_small_vs_best_peer": "S3 put of 4 KiB / the best S3 store",
    "s3_get_small_vs_best_peer": "S3 get of 4 KiB / the best S3 store",
    "s3_put_large_vs_best_peer": "S3 put of 64 MiB / the best S3 store",
    "s3_get_large_vs_best_peer": "S3 get of 64 MiB / the best S3 store",
    "s3_get_large_scoped_vs_best_peer": "The same with a key for one bucket",
    "metadata_batched_vs_etcd": "Creating files in batches / etcd",
    "metadata_serial_vs_etcd": "Creating files one at a time / etcd",
    "mount_write_vs_peer": "Mount: writing a large file / SeaweedFS",
    "mount_read_vs_peer": "Mount: reading a large file / SeaweedFS",
    "mount_untar_vs_peer": "Mount: unpacking small files / SeaweedFS",
    "mount_untar_write_back_vs_unsynced": "The same, with neither side syncing each file",
    "kafka_produce_vs_peer": "Kafka: producing / Apache Kafka",
    "kafka_consume_vs_peer": "Kafka: consuming / Apache Kafka",
    "kafka_latency_vs_peer": "Kafka: producer to consumer / Apache Kafka",
    "sql_tpch_vs_local": "TPC-H / DataFusion on local files",
    "vector_latency_vs_local": "Vector query / Lance on local files",
}
TIMES = {
    "kv_small_get_vs_best_peer",
    "kafka_latency_vs_peer",
    "sql_tpch_vs_local",
    "vector_latency_vs_local",
}
"""These figures are ratios of times, so the chart shows their inverses."""
_FASTER, _SLOWER = "#2a6fb0", "#c9661a"


def speeds(figures: Mapping[str, Any]) -> dict[str, list[float]]:
    """Returns the lower quartile, median and upper quartile of each row's relative speed."""
    found = {}
    for name, label in ROWS.items():
        ratios = [figures[name]["median"], *figures[name]["quartiles"]]
        found[label] = sorted(1 / it if name in TIMES else it for it in ratios)
    return found


def draw(rows: Mapping[str, list[float]], path: Path) -> None:
    """Writes a picture with one bar for each row, which starts at equal speed."""
    picture = Figure(figsize=(9, 7), layout="constrained")
    axes = picture.subplots()
    for place, (low, median, high) in enumerate(rows.values()):
        axes.barh(place, median - 1, left=1, color=_FASTER if median >= 1 else _SLOWER)
        axes.plot([low, high], [place, place], color="black", linewidth=1)
        x, side = (high * 1.03, "left") if median >= 1 else (low / 1.03, "right")
        axes.text(x, place, f"{median:.2f}", va="center", ha=side, fontsize=9)
    axes.set_xscale("log")
    axes.set_xticks([0.25, 0.5, 1, 2, 4], ["1/4", "1/2", "equal", "2x", "4x"])
    axes.margins(x=0.1, y=0.01)
    axes.minorticks_off()
    axes.set_yticks(range(len(rows)), list(rows))
    axes.invert_yaxis()
    axes.axvline(1, color="black", linewidth=0.8)
    axes.set_xlabel("Holdfast's speed / the other's (median and quartiles)")
    axes.spines[["top", "right"]].set_visible(False)
    picture.savefig(path, dpi=110)


def main() -> None:
    """Reads the results, and replaces the manual's picture."""
    parser = argparse.ArgumentParser(prog="python -m bench.peers.chart", description=__doc__)
    parser.add_argument("--results", type=Path, default=Path("build/bench-peers.json"))
    parser.add_argument("--out", type=Path, default=Path("docs/reference/peers.png"))
    arguments = parser.parse_args()
    figures = json.loads(arguments.results.read_text())["figures"]
    if missing := sorted(ROWS.keys() - figures.keys()):
        parser.error(f"{arguments.results} lacks {', '.join(missing)}: run `make bench-peers`")
    draw(speeds(figures), arguments.out)


if __name__ == "__main__":
    main()
