"""Load scenarios with several tenants, driven by locust: `make load`."""
