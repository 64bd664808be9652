"""An HTTP/1.1 server for an ASGI application, within the limits that all listeners share.

llhttp (through `httptools`) parses the requests. uvicorn uses the same parser, but it limits
neither the size of headers nor the time that they take, and it cannot charge a memory budget.

Start with `connection.py`, which runs the requests of one connection in order.

* `reader.py` turns bytes into complete requests.
* `origins.py` rejects the requests of web pages from other origins.
* `login.py` authenticates a request.
* `time_slices.py` keeps the connections from blocking the event loop.
* `responses.py` encodes responses and adds the security headers.
"""
