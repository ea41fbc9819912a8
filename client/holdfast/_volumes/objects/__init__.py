"""A volume's files as objects, with the semantics of S3."""
