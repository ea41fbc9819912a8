"""The services that data nodes and other metadata nodes call."""
