"""Finds the rules of the cluster's feature level."""

from holdfast_metanode.state import tables
from holdfast_metanode.store.interface import Reader
from holdfast_metanode.upgrade.rules import RULES, Rules
from holdfast_proto.command_pb2 import ClusterRecord


def rules_in(reader: Reader) -> Rules:
    """Returns the rules of a state, also if a command has just raised its level."""
    return RULES[ClusterRecord.FromString(reader.get(tables.CLUSTER) or b"").level]
