"""How the attributes and conditions of S3's objects map to those of files."""
