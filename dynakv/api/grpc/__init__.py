"""gRPC services: KVStore and NodeInternal."""
