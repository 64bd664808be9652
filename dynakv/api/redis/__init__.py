"""The Redis API, which lets existing Redis clients and tools use DynaKV.

Read `server.py` first. It accepts connections and holds the state that they share. `protocol/`
parses requests, orders and batches them, and encodes the replies. `commands/` implements the
commands, and `lua/` runs scripts. The behaviour that users see is described in
`docs/how-to/redis.md`.

Each of `server.py`, `commands`, `protocol` and `lua` may import those after it, never the other way
round. Outside this package, they may import `transport`, `interfaces` and the layers below them.
"""
