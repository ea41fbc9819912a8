"""The user classes that locust may start. A job names those of one process."""

from bench.load.users.gateways import GrpcFiles, S3Objects
from bench.load.users.kv import BulkGets, SmallGets

__all__ = ["BulkGets", "GrpcFiles", "S3Objects", "SmallGets"]
