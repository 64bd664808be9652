"""Export of a Raft group at one log index, page by page, for a backup.

Read `views.py` first.

    views.py     keeps a consistent view of a local group, and reads its pages
    requests.py  serves a client's `ExportRequest` on any node, from the node that has the view
"""
