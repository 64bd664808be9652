"""The range of keys that a prefix covers."""


def after_prefix(prefix: bytes) -> bytes | None:
    """Return the smallest key above all keys with this prefix, or None if there is no such key."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None
