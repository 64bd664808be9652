"""What both replication modes do with a client request: validate, timestamp, answer."""
