"""The S3 gateway: a bucket is a volume, and an object is a file."""
