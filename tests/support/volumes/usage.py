"""What the data nodes store for volumes."""


def durable_bytes(local):
    return sum(node.load.durable_used_bytes for node in local.admin.list_nodes().nodes)
