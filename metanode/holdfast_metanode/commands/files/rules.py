"""The steps that several file operations share, and that need versions or extents."""

from __future__ import annotations

from holdfast_kvstore.namespace.operations import Target
from holdfast_kvstore.namespace.rules import check_conditions
from holdfast_kvstore.namespace.tree import Node, Tree
from holdfast_kvstore.objects import extents as layout
from holdfast_kvstore.objects.extents import FileExtent
from holdfast_kvstore.objects.names import encode_literal
from holdfast_metanode.state.namespace import versions
from holdfast_metanode.state.namespace.extent_tree import check_extent_count
from holdfast_metanode.state.namespace.listing import describe_object
from holdfast_proto import namespace_pb2 as ns


def find_target(tree: Tree, target: Target) -> Node:
    """Returns the node that an operation changes, after checking its inode and conditions."""
    path = encode_literal(target.path)
    if target.as_object:
        node = versions.find_version(tree, path, target.version)
    else:
        node = tree.find_guarded(path, target.inode, target.by_number)
    check_conditions(target, node)
    return node


def packed(extents: list[FileExtent]) -> bytes:
    """Returns the stored form of a file's extents. Raises InvalidArgument if there are too many."""
    check_extent_count(len(extents))
    return layout.pack(extents)


def describe(tree: Tree, target: Target, node: Node, result: ns.OperationResult) -> None:
    """Fills in the result's entry, as an object if the operation asks for that."""
    if target.as_object:
        describe_object(tree, node, result.entry)
    else:
        node.describe(result.entry)
