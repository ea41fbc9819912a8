"""The Amazon S3 Vectors API, on `Cluster.vector_index`."""
