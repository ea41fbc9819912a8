"""SQL over Arrow Flight SQL. The server hands each call to a worker process."""
