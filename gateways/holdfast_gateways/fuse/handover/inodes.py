"""Saves and restores the inodes that the kernel knows."""

from __future__ import annotations

from holdfast import FileStat
from holdfast_gateways.fuse.protocol import ROOT
from holdfast_gateways.fuse.tree import Name, Node, Tree
from holdfast_proto import handover_pb2 as pb

_STAT_FIELDS = [field.name for field in pb.Stat.DESCRIPTOR.fields]
_NODE_FIELDS = (
    "references",
    "handles",
    "etag",
    "generation",
    "cached_generation",
    "kernel_size",
    "is_retired",
)


def saved_stat(entry: FileStat) -> pb.Stat:
    """Converts a file's attributes to a protobuf message."""
    return pb.Stat(**{name: getattr(entry, name) for name in _STAT_FIELDS})


def restored_stat(saved: pb.Stat) -> FileStat:
    """Converts a message from `saved_stat` back to a file's attributes."""
    fields = {name: getattr(saved, name) for name in _STAT_FIELDS}
    fields["xattrs"] = dict(saved.xattrs)
    return FileStat(**fields)


def save_tree(tree: Tree, state: pb.MountState) -> None:
    """Saves the tree's nodes in `state`. It includes directories that the kernel has forgotten, if
    a saved node has a name in them."""
    nodes = list(tree.nodes.values())
    indexes = {node: index for index, node in enumerate(nodes)}

    def saved_name(name: Name) -> pb.Name:
        if name[0] not in indexes:
            indexes[name[0]] = len(nodes)
            nodes.append(name[0])
        return pb.Name(directory=indexes[name[0]], text=name[1])

    for node in nodes:
        state.nodes.add(
            number=node.number,
            entry=saved_stat(node.entry),
            names=map(saved_name, node.names),
            last_name=saved_name(node.last_name) if node.last_name else None,
            **{name: getattr(node, name) for name in _NODE_FIELDS},
        )
    state.aliases.update(tree.aliases)
    state.position = tree.position


def restore_tree(tree: Tree, state: pb.MountState) -> None:
    """Fills a new tree from `state`. All restored attributes count as stale."""
    nodes = [
        Node(
            saved.number,
            restored_stat(saved.entry),
            is_lasting=True,
            **{name: getattr(saved, name) for name in _NODE_FIELDS},
        )
        for saved in state.nodes
    ]
    for node, saved in zip(nodes, state.nodes, strict=True):
        if node.references > 0 or node.number == ROOT:
            tree.nodes[node.number] = node
        for name in saved.names:
            directory = nodes[name.directory]
            directory.children = directory.children or {}
            directory.children[name.text] = node
            node.names.append((directory, name.text))
        if saved.HasField("last_name"):
            node.last_name = nodes[saved.last_name.directory], saved.last_name.text
    tree.root, tree.position = tree.nodes[ROOT], state.position
    tree.aliases.update(state.aliases)
