"""The gRPC services, which translate between requests and the member's operations."""
