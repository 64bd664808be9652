"""The parts of the Redis API that do not depend on any particular command.

Read `connection.py` first. A request passes through `parser.py` (bytes to arguments),
`connection.py` and `ordering.py` (when it may run), its handler in `commands/`, and `batching.py`
or `node_requests.py` (the message to the node). `replies.py` encodes the result. `command.py`
defines a command and the state that its handler may use. `memory.py` charges requests and replies
to the node's memory budget. `login.py` holds the user of a connection, and checks each command
against the table in `permissions.py`.

This package may import `transport`, `interfaces` and the layers below them. It must not
import `api/redis/commands` or `api/redis/server.py`.
"""
