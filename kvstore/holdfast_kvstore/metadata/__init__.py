"""The framed protocol of the metadata nodes, and the client that every caller shares."""
