"""Storage semantics without I/O: operations, row cache, Merkle trees, metadata keys."""
