"""The Redis API, which lets existing Redis clients and tools use DynaKV.

Read `server.py` first. It accepts connections and holds the state that they share. `protocol/`
parses requests, orders and batches them, and encodes the replies. `commands/` implements the
commands. The behaviour that users see is described in `docs/redis.md`.

`server.py` may import `commands` and `protocol`, and `commands` may import `protocol`, never the
other way round. Outside this package, all three may import `transport`, `interfaces` and the layers
below them.
"""
