"""A Kafka broker that keeps no data of its own. It needs the extra `streams`."""
