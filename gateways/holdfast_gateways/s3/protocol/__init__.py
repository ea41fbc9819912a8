"""The S3 protocol's requests, errors, XML and dates."""
