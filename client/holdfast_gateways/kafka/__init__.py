"""A broker for unmodified Kafka clients, which keeps no data. It needs the extra `streams`."""
