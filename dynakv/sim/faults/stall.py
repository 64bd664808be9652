"""Writes that are under way while the ring changes: what left before a step arrives after it.

Whatever coordinators send by a layout that is no longer in force is rare, since a step takes a few
messages. Here what one of them stores on others waits until there was one.
"""

from collections.abc import Sequence
from random import Random

from dynakv.core.topology.layout import Keyspace
from dynakv.sim.env.network import Network
from dynakv.sim.env.placement import Placing
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, Timeline

_LOOK_US = 10 * MS
_LONG_US = 3 * SECOND  # at most
_LATE_MS = 300  # at most, after the step: to two of the others
_LATER_US = SECOND  # after that: to the rest


def stall(
    processes: Sequence[Process],
    network: Network,
    placing: Placing,
    timeline: Timeline,
    random: Random,
) -> bool:
    """Hold what one process stores on others until a group has got another replica, or until
    replicas refuse what was sent by the layout of now."""
    names = [process.name for process in processes]
    sender = random.choice(names)
    links = [network.links[sender, target] for target in names if target != sender]
    if not links or any(link.held is not None for link in links):
        return False
    random.shuffle(links)
    for link in links:
        link.held = []
    epoch, end_us = placing.layout.epoch, timeline.now_us + _LONG_US
    until = random.choice((_has_grown, _refuses))

    def look() -> None:
        if not until(placing.keyspace, epoch) and timeline.now_us < end_us:
            timeline.after(_LOOK_US, look)
            return
        late_us = random.randrange(_LATE_MS) * MS
        for nth, link in enumerate(links):
            timeline.after(late_us + (nth > 1) * _LATER_US, network.release, link)

    look()
    return True


def _has_grown(keyspace: Keyspace, epoch: int) -> bool:
    """Say whether a group has got another replica since that epoch."""
    return any(
        move.since_epoch > epoch
        and len(keyspace.placement[move.group]) > len(move.previous_replicas)
        for move in keyspace.transitions
    )


def _refuses(keyspace: Keyspace, epoch: int) -> bool:
    """Say whether replicas refuse who knows nothing newer than that epoch."""
    return keyspace.oldest_accepted_epoch > epoch
