"""Writes that are under way while the ring changes: what left before a step arrives after it.

Whatever coordinators send by a layout that is no longer in force is rare, since a step takes a few
messages. Here what one of them stores on others waits until there was one.
"""

from collections.abc import Sequence
from random import Random

from dynakv.core.topology.layout import Keyspace
from dynakv.sim.env.network import Network
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, EventQueue

_POLL_US = 10 * MS
_STALL_US_MAX = 3 * SECOND  # at most
_FIRST_RELEASE_MS_MAX = 300  # at most, after the step: to two of the others
_SECOND_RELEASE_US = SECOND  # after that: to the rest


def stall(
    processes: Sequence[Process],
    network: Network,
    placement: PlacementView,
    events: EventQueue,
    random: Random,
) -> bool:
    """Hold what one process stores on others until a group has got another replica, or until
    replicas refuse what was sent by the layout of now."""
    names = [process.name for process in processes]
    sender = random.choice(names)
    links = [network.links[sender, target] for target in names if target != sender]
    if not links or any(link.held_writes is not None for link in links):
        return False
    random.shuffle(links)
    for link in links:
        link.held_writes = []
    epoch, end_us = placement.layout.epoch, events.now_us + _STALL_US_MAX
    until = random.choice((_has_grown, _rejects_epoch))

    def poll() -> None:
        if not until(placement.keyspace, epoch) and events.now_us < end_us:
            events.after(_POLL_US, poll)
            return
        late_us = random.randrange(_FIRST_RELEASE_MS_MAX) * MS
        for nth, link in enumerate(links):
            events.after(late_us + (nth > 1) * _SECOND_RELEASE_US, network.release, link)

    poll()
    return True


def _has_grown(keyspace: Keyspace, epoch: int) -> bool:
    """Say whether a group has got another replica since that epoch."""
    return any(
        move.since_epoch > epoch
        and len(keyspace.placement[move.group]) > len(move.previous_replicas)
        for move in keyspace.transitions
    )


def _rejects_epoch(keyspace: Keyspace, epoch: int) -> bool:
    """Say whether replicas refuse who knows nothing newer than that epoch."""
    return keyspace.oldest_accepted_epoch > epoch
