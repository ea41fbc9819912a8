"""The port of a member, which serves the framed protocol and gRPC."""
