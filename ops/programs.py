"""Installs the outside programs that tests and benchmarks run, and finds them.

`python -m ops.programs test` installs a group, and `python -m ops.programs rclone` one program.
Packages of conda-forge and of the languages' registries go into `build/programs`, which needs
neither root nor a conda client. Debian's are installed system-wide, so only the long passes may
depend on them. To add a program, add a line to `PROGRAMS`, call `find` in the test, and mark the
test `programs`.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Literal, get_args

from ops.program_sources import (
    CondaForge,
    Crate,
    Debian,
    DebianSource,
    Extra,
    GoModules,
    Maven,
    MissingProgramError,
    Npm,
    Source,
    SourceArchive,
    UnpackedDebian,
    Wheel,
    install_once,
)

Group = Literal["test", "full", "engines", "peers"]
"""What needs a program: `make test-programs`, only the long passes, `make test-engines`, or
`make bench-peers`."""


_FRANZ_GO = (
    "github.com/twmb/franz-go/pkg/kgo@v1.22.3",
    "github.com/twmb/franz-go/pkg/kadm@v1.20.0",
)
_CSI_SANITY = ("github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v5.6.0",)
_GIT_OMITS = ("CURL", "EXPAT", "GETTEXT", "OPENSSL", "PERL", "PYTHON", "TCLTK")
_GIT_CFLAGS = "CFLAGS=-O1 -std=gnu17"
"""Debian's git uses a name that C23 has reserved."""
_GIT_BUILD = ("make", "--jobs=2", _GIT_CFLAGS, "USE_NSEC=1", *(f"NO_{it}=1" for it in _GIT_OMITS))
"""With `USE_NSEC`, git notices every change of a file's times, also one within the same second."""
_KAFKA_APPLICATIONS = (
    "org.apache.kafka:kafka-streams:4.4.0",
    "org.apache.kafka:connect-runtime:4.4.0",
    "org.slf4j:slf4j-simple:1.7.36",
)
_KAFKA_CLIENTS = ("org.apache.kafka:kafka-clients:4.4.0", "org.slf4j:slf4j-simple:1.7.36")
_KAFKA = Maven(
    "kafka-4.4.0", ("org.apache.kafka:kafka_2.13:4.4.0", "org.apache.kafka:kafka-tools:4.4.0")
)
_OUR_PYTHON = f"python={sys.version_info.major}.{sys.version_info.minor}"
"""An environment with this version can import the wheels that are installed here."""
_KUBECTL = ("kubernetes-client",)
_SPARK = (
    "org.apache.spark:spark-sql_2.13:4.1.4",
    "org.apache.iceberg:iceberg-spark-runtime-4.1_2.13:1.12.0",
    "org.apache.iceberg:iceberg-aws-bundle:1.12.0",
)
_TPCDS_QUERIES = "external/duckdb/extension/tpcds/dsdgen/queries"
PROGRAMS: dict[str, tuple[Group, Source]] = {
    "aws": ("test", CondaForge("awscli", "2.36.47")),
    "chromium": ("full", Debian("chromium")),
    "confluent-kafka-old": ("full", Wheel("confluent-kafka", "2.0.2", python="3.11")),
    "containerd": ("full", UnpackedDebian("containerd")),
    "coreutils": ("test", CondaForge("coreutils", "9.11")),
    "cpython-source": ("full", DebianSource("python3.11")),
    "crun": ("full", Debian("crun")),
    "csi-sanity": ("full", GoModules("csi-sanity-5.6.0", _CSI_SANITY)),
    "daft": ("full", Wheel("daft", "0.7.26")),
    "debootstrap": ("full", Debian("debootstrap")),
    "docker-compose": ("test", CondaForge("docker-compose", "5.5.1")),
    "etcd": ("test", CondaForge("etcd", "3.4.16")),
    "fio": ("peers", Debian("fio")),
    "franz-go": ("full", GoModules("franz-go-1.22.3", _FRANZ_GO)),
    "fsx": ("full", Crate("fsx", "0.3.2")),
    "fusermount3": ("test", Debian("fuse3")),
    "garage": ("peers", CondaForge("garage", "2.2.0")),
    "git-source": ("full", DebianSource("git", _GIT_BUILD, ("gcc", "make", "zlib1g-dev"))),
    "helm": ("test", CondaForge("kubernetes-helm", "4.2.0")),
    "host-local": ("full", UnpackedDebian("containernetworking-plugins", "usr/lib/cni")),
    "kafka-3-jars": ("full", Maven("kafka-3.9.1", ("org.apache.kafka:kafka_2.13:3.9.1",))),
    "kafka-applications": ("full", Maven("kafka-applications-4.4.0", _KAFKA_APPLICATIONS)),
    "kafka-clients": ("full", Maven("kafka-clients-4.4.0", _KAFKA_CLIENTS)),
    "kafka-jars": ("full", _KAFKA),
    "kafka-peer": ("peers", _KAFKA),
    "kafka-python": ("full", Wheel("kafka-python", "3.0.12")),
    "kafka-python-old": ("full", Wheel("kafka-python", "2.0.2")),
    "kafkajs": ("full", Npm("kafkajs", "2.2.4")),
    "kafkajs-old": ("full", Npm("kafkajs", "1.16.0")),
    "kcat": ("test", CondaForge("kafkacat", "1.7.1")),
    "kube-apiserver": ("test", CondaForge("kubernetes-server", "1.33.4", _KUBECTL)),
    "kube-apiserver@1.34": ("full", CondaForge("kubernetes-server", "1.34.3", _KUBECTL)),
    "kubelet": ("full", CondaForge("kubernetes-node", "1.34.3")),
    "mc": ("full", CondaForge("minio-client", "2025.08.13.08.35.41")),
    "minio": ("test", CondaForge("minio-server", "2025.01.20.14.49.07")),
    "prometheus": ("test", CondaForge("prometheus", "2.34.0")),
    "promtool": ("test", UnpackedDebian("prometheus")),
    "nixl": ("full", Wheel("nixl-cu12", "1.5.1")),
    "python@cuda12-newest": ("engines", Extra("cuda12", "cupy-cuda12x==14.3.0")),
    "python@cuda12-oldest": (
        "engines",
        Extra("cuda12", "cupy-cuda12x==13.6.0", "build/debian-python"),
    ),
    "python@cuda13": ("test", Extra("cuda13", "cupy-cuda13x==14.2.0")),
    "python@cuda13-newest": ("engines", Extra("cuda13", "cupy-cuda13x==14.3.0")),
    "python@cuda13-oldest": (
        "engines",
        Extra("cuda13", "cupy-cuda13x==13.6.0", "build/debian-python"),
    ),
    "python@torch": ("full", CondaForge("pytorch-cpu", "2.13.0", (_OUR_PYTHON, "numpy=2"))),
    "rclone": ("test", CondaForge("rclone", "1.73.3")),
    "rsync": ("test", CondaForge("rsync", "3.4.4")),
    "s3fs": ("full", CondaForge("s3fs-fuse", "1.97")),
    "s3torchconnector": ("full", Wheel("s3torchconnector", "1.5.0", is_built_here=True)),
    "s3torchconnectorclient": ("full", Wheel("s3torchconnectorclient", "1.5.0")),
    "s5cmd": ("test", CondaForge("s5cmd", "2.3.0")),
    "sarama": ("full", GoModules("sarama-1.62.0", ("github.com/IBM/sarama@v1.62.0",))),
    "sarama-old": ("full", GoModules("sarama-1.30.0", ("github.com/Shopify/sarama@v1.30.0",))),
    "flight-jdbc": (
        "full",
        Maven("flight-jdbc-18.3.0", ("org.apache.arrow:flight-sql-jdbc-driver:18.3.0",)),
    ),
    "spark": ("full", Maven("spark-4.1.4", _SPARK)),
    "tenacity": ("full", Wheel("tenacity", "9.1.2")),
    "tofu": ("full", CondaForge("opentofu", "1.11.5", ("terraform-provider-aws=6.46.0",))),
    "tpcds-queries": ("peers", SourceArchive("duckdb", "2.0.1", _TPCDS_QUERIES)),
    "weed": ("peers", CondaForge("seaweedfs", "4.18")),
}
OPTIONAL = ("fusermount3", "promtool")
"""Programs of the group `test` that not everyone can install. Their tests are skipped without them.

Only root can install `fusermount3`, which is set-user-ID, and conda-forge has no `promtool`.
"""


def find(name: str) -> Path:
    """Returns the path of one of `PROGRAMS`. Raises MissingProgramError if it is not installed."""
    _, source = PROGRAMS[name]
    found = source.locate(name)
    if found is None:
        raise MissingProgramError(
            f"{name} is not installed: run `python -m ops.programs {name}` to get {source}"
        )
    return found


def install(name: str) -> None:
    """Installs one of `PROGRAMS` unless it is there. Raises MissingProgramError on failure."""
    install_once(name, PROGRAMS[name][1])


def main(arguments: list[str] | None = None) -> int:
    """Installs what it can of the named groups and programs, and reports the rest."""
    parser = argparse.ArgumentParser(prog="python -m ops.programs", description=__doc__)
    parser.add_argument("wanted", nargs="+", choices=[*get_args(Group), *PROGRAMS])
    wanted = parser.parse_args(arguments).wanted
    status = 0
    for name, (group, _) in PROGRAMS.items():
        if name in wanted or group in wanted:
            try:
                install(name)
            except MissingProgramError as error:
                if name in OPTIONAL and name not in wanted:
                    print(f"{error}; the tests that need it will be skipped", file=sys.stderr)
                else:
                    print(error, file=sys.stderr)
                    status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
