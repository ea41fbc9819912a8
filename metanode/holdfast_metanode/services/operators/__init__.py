"""The services that operators call."""
