"""The S3 gateway beside MinIO, SeaweedFS and Garage, and the mount beside `weed mount`."""
