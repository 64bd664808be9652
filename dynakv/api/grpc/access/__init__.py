"""Authentication and authorization of the calls on the client port.

* `permissions.py` declares the permission that each method needs. Read it first.
* `gate.py` enforces that table with both engines, before a request is parsed.
* `recipient.py` rejects the calls that are meant for another node, also on the peer port.
* `service.py` is the Auth service, which issues tokens and manages users and roles.

The keys and keyspaces of a request are checked later, in `node/request/authorization.py`.
"""
