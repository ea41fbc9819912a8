"""A gRPC server whose calls are authenticated, bounded and measured."""
