"""Transfers between GPU memory and the cluster, by GPUDirect RDMA or through pinned memory."""
