"""The gRPC gateway, which serves `holdfast.v1.Storage`."""
