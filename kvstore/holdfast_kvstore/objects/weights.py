"""What the commands that upload a model and the loader that serves it agree on."""

SAFETENSORS = ".safetensors"
MODEL_FILES_MAX = 10_000
SUPERSEDED = "holdfast.superseded"
"""An extended attribute of weights that an upload is about to replace. It ends with the file, so a
directory in which any file has it may hold parts of two models."""
AT_EVERY_PATH = b"/"
"""The usual value of that attribute. A file with hard links has the path to be replaced instead."""
