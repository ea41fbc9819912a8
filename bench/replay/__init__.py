"""Replays an inference request trace through a real cluster, with nodes dying on the way."""

import os

# gRPC would log each lost connection to the nodes that the replay kills on purpose.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
