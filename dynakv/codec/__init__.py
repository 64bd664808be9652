"""Node messages to and from the protobuf frames that peers exchange."""
