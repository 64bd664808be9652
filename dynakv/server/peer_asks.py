"""The peers of a node: what they asked and who waits for which reply."""

from collections import deque
from collections.abc import Callable

from dynakv import limits
from dynakv.node.messages import CONTROL, Load, PeerMessage, PeerReply, Save, Scan
from dynakv.node.messages.repair import ScanLeaves
from dynakv.server.clients import Waiting

Answer = Callable[[PeerReply], None]


class PeerAsks:
    """Lets asks in, keeps them for a turn, and takes replies to whoever asked.

    What is to be written and what is to be read have room apart: where the disk is stuck at one,
    the node still does the other. `beats` and `others` are what no turn has taken yet.
    """

    def __init__(self) -> None:
        """Begin without any."""
        self.beats: deque[Waiting] = deque()
        self.others: deque[Waiting] = deque()
        self._keys = {True: 0, False: 0}  # unanswered: to be written, or to be read
        self._callers: dict[int, tuple[Answer, bool, int]] = {}  # with what it adds to `_keys`

    def unanswered(self) -> int:
        """Return how many keys wait for their reply."""
        return sum(self._keys.values())

    def let_in(
        self, call: int, message: PeerMessage, sender: str, until_s: float, answer: Answer
    ) -> bool:
        """Queue an ask, or refuse it where too much of its kind waits already."""
        # A busy node is not a dead one: heartbeats neither fill the queue nor find it full.
        count, writes = _keys_in(message), isinstance(message, Save)
        if count and self._keys[writes] + count > limits.INBOX_PEER_KEYS_MAX:
            return False
        self._keys[writes] += count
        self._callers[call] = (answer, writes, count)
        queue = self.beats if isinstance(message, CONTROL) else self.others
        queue.append((call, message, sender, until_s))
        return True

    def answer(self, call: int, reply: PeerReply) -> None:
        """Take the one reply to whoever asked."""
        answer, writes, count = self._callers.pop(call)
        self._keys[writes] -= count
        answer(reply)


def _keys_in(message: PeerMessage) -> int:
    if isinstance(message, Save):
        return len(message.records)
    if isinstance(message, Load):
        return len(message.keys)
    return message.rows_max if isinstance(message, Scan | ScanLeaves) else 0
