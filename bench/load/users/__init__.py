"""The locust users. They run in the load generators, where locust is on the path."""
