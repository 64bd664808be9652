"""A fault that delays one coordinator's writes until a ring change has changed the replicas.

The writes then arrive although they were routed with an outdated replica placement. Without this
fault that rarely happens, because a ring change needs only a few messages to switch the placement.
"""

from collections.abc import Sequence
from random import Random

from dynakv.core.topology.layout import Keyspace
from dynakv.sim.env.network import Network
from dynakv.sim.env.placement import PlacementView
from dynakv.sim.env.process import Process
from dynakv.sim.env.time import MS, SECOND, EventQueue

_POLL_US = 10 * MS
_STALL_US_MAX = 3 * SECOND  # the writes are released after this long even without a step
_FIRST_RELEASE_MS_MAX = 300  # delay after the step until the first two links are released
_SECOND_RELEASE_US = SECOND  # additional delay for the remaining links


def stall(
    processes: Sequence[Process],
    network: Network,
    placement: PlacementView,
    events: EventQueue,
    random: Random,
) -> bool:
    """Delay the writes that a random node sends to replicas, for a few seconds at most.

    The delay lasts either until a shard group has gained a replica, or until replicas reject
    requests that were routed with the current placement. Return false if the node has no peers or
    its writes are already delayed.
    """
    names = [process.name for process in processes]
    sender = random.choice(names)
    links = [network.links[sender, target] for target in names if target != sender]
    if not links or any(link.held_writes is not None for link in links):
        return False
    random.shuffle(links)
    for link in links:
        link.held_writes = []
    epoch, end_us = placement.layout.epoch, events.now_us + _STALL_US_MAX
    until = random.choice((_has_gained_replica, _rejects_epoch))

    def poll() -> None:
        if not until(placement.keyspace, epoch) and events.now_us < end_us:
            events.after(_POLL_US, poll)
            return
        late_us = random.randrange(_FIRST_RELEASE_MS_MAX) * MS
        for nth, link in enumerate(links):
            events.after(late_us + (nth > 1) * _SECOND_RELEASE_US, network.release, link)

    poll()
    return True


def _has_gained_replica(keyspace: Keyspace, epoch: int) -> bool:
    """Return true if a shard group has gained a replica since layout version `epoch`."""
    return any(
        move.since_epoch > epoch
        and len(keyspace.placement[move.group]) > len(move.previous_replicas)
        for move in keyspace.transitions
    )


def _rejects_epoch(keyspace: Keyspace, epoch: int) -> bool:
    """Return true if replicas now reject requests routed with layout version `epoch`."""
    return keyspace.oldest_accepted_epoch > epoch
