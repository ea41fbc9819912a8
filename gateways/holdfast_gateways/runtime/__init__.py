"""The runtime of all gateways. `gateway.py` is the place to start."""
