"""`dynakv start --join`: becomes a member of a cluster that runs, before there is a data directory.

The members that `--join` names tell the layout, and with it all others. The node announces itself
to every one of them until a layout has it; an operator, or `--auto`, sees to that. Only then is its
directory made, with that layout in it: a node that joins never begins a cluster of its own. Later
starts need nobody for that; they look whether the directory belongs to the cluster named, and what
has changed there meanwhile.

A node that is a member already and has no directory has lost it. It comes back with nothing; its
peers notice (`node/membership/rollback_detection.py`), and what it held it gets from others before
it answers.
"""

import asyncio
import time
from typing import Final

import structlog

from dynakv import limits
from dynakv.core.topology.layout import Layout, Member
from dynakv.errors import RefusedError
from dynakv.server.config.schema import Config
from dynakv.transport.join_client import JoinResponse, fetch_identity, request_join

REPEAT_S: Final = 10.0  # a log says again what is waited for
ATTEMPT_S: Final = 6.0  # of one announcement: admitting takes a round through the cluster
LOOK_S: Final = 0.5  # for a member that is asked only which cluster it belongs to

log = structlog.get_logger()


async def admitted(config: Config, stop: asyncio.Event) -> Layout | None:
    """Return the first layout that has this node; None if it was told to stop before.

    Raises RefusedError where the cluster cannot have it.
    """
    joining = _Joining(config)
    stopped = asyncio.create_task(stop.wait())
    try:
        while not stop.is_set():
            round_ = asyncio.create_task(joining.ask())
            await asyncio.wait((round_, stopped), return_when=asyncio.FIRST_COMPLETED)
            if not round_.done():
                round_.cancel()
                break
            found = round_.result()
            if found is not None:
                return found
            await asyncio.wait((stopped,), timeout=limits.topology.JOIN_REQUEST_INTERVAL_MS / 1000)
    finally:
        stopped.cancel()
    return None


async def refuse_other_cluster(config: Config, cluster_id: int) -> None:
    """Raise RefusedError where a member that `--join` names answers for another cluster.

    Who does not answer at once is not waited for: the directory knows the members.
    """
    asked = config.cluster.join
    for address, (_, theirs) in zip(
        asked, await asyncio.gather(*(fetch_identity(a, LOOK_S) for a in asked)), strict=True
    ):
        if theirs not in (0, cluster_id):
            raise RefusedError(
                f"node {config.node_id} cannot start: data directory {config.node.data_dir} belongs"
                f" to cluster {cluster_id:016x}, and {address} to cluster {theirs:016x}"
            )


async def newer_layout(config: Config, known: Layout) -> Layout | None:
    """Return the layout of the members that `--join` names, where it is newer than `known`.

    So a node comes back although all whom it knew were replaced while it was away: they are gone,
    and it would not listen to the others.
    """
    mine = next((m for m in known.members if m.node_id == config.node_id), None)
    if mine is None:
        return None
    asked = [request_join(a, mine, admit=False, within_s=LOOK_S) for a in config.cluster.join]
    answers = await asyncio.gather(*asked, return_exceptions=True)
    told = [answer.layout for answer in answers if isinstance(answer, JoinResponse)]
    newest = max(told, key=lambda layout: layout.epoch, default=known)
    same = newest.cluster_id == known.cluster_id
    return newest if same and newest.epoch > known.epoch else None


class _Joining:
    """The announcements of one node."""

    def __init__(self, config: Config) -> None:
        assert config.advertised is not None
        node = config.node
        self._config = config
        weight = 1 if node.weight is None else node.weight
        self._member = Member(
            config.node_id, config.advertised, node.zone or "", node.region or "", weight
        )
        self._layout: Layout | None = None
        self._said = ""
        self._said_s = 0.0

    async def ask(self) -> Layout | None:
        """Announce the node to everybody known; return the layout if one has it."""
        addresses = list(self._config.cluster.join)
        if self._layout is not None:
            addresses += [m.address for m in self._layout.members if m.address not in addresses]
        # One is enough to admit it, and several at once would be in each other's way.
        admits = self._config.cluster.auto
        answers = await asyncio.gather(
            *(
                request_join(address, self._member, admit=admits and not place, within_s=ATTEMPT_S)
                for place, address in enumerate(addresses)
            )
        )
        told = [answer for answer in answers if isinstance(answer, JoinResponse)]
        if not told:
            self._say("join_no_seed_reachable", "; ".join(map(str, answers)))
            return None
        self._refuse_two_clusters(told)
        newest = max(told, key=lambda one: one.layout.epoch)
        self._layout = newest.layout
        if any(m.node_id == self._member.node_id for m in newest.layout.members):
            log.info(
                "joined",
                node_id=self._member.node_id,
                cluster_id=f"{newest.layout.cluster_id:016x}",
                epoch=newest.layout.epoch,
                members=len(newest.layout.members),
            )
            return newest.layout
        why = next((one.waits_for for one in told if one.waits_for), "an operator")
        self._say("join_awaiting_approval", why)
        return None

    def _refuse_two_clusters(self, told: list[JoinResponse]) -> None:
        clusters = sorted({one.layout.cluster_id for one in told})
        if len(clusters) > 1:
            named = ", ".join(f"{cluster:016x}" for cluster in clusters)
            raise RefusedError(f"the members to join belong to different clusters: {named}")

    def _say(self, event: str, why: str) -> None:
        """Log what is waited for, when it changes and every REPEAT_S."""
        now_s = time.monotonic()
        if event == self._said and now_s - self._said_s < REPEAT_S:
            return
        self._said, self._said_s = event, now_s
        node_id = self._member.node_id
        if event == "join_awaiting_approval":
            todo = f"dynakv-admin join {node_id}, then dynakv-admin ring apply"
            log.info(event, node_id=node_id, waits_for=why, action=todo)
        else:
            log.warning(event, node_id=node_id, reason=why)
