"""The code that clients, gateways, metadata nodes and data nodes share."""
