"""A simulated administrator who creates and drops users.

Every user is an admin and has a name that is used only once. Drops are more frequent than
creations, and several changes may be in flight, so drops often compete for the last admins. The
first user is proposed through random nodes until one proposal is acknowledged, as real nodes do.

This module checks two invariants on every layout that was seen on a disk:

* A1: An acknowledged creation or drop of a user is in all layouts from its epoch on.
* A2: The first user is created only once, and from then on the cluster always has an admin.
"""

from functools import partial

from dynakv.core.auth.changes import ADMIN_USER, CreateUser, DropUser, InitializeAuth
from dynakv.core.auth.model import ADMIN_ROLE, TokenKey
from dynakv.core.topology.layout import Layout
from dynakv.node.messages.client import ChangeResponse
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.params import random_stream
from dynakv.sim.env.time import SECOND
from dynakv.sim.workloads.keyspaces import KeyspaceWorkload

_TIMEOUT_MS = 2_500
_CREATE_SHARE = 0.4


class UserWorkload:
    """Changes the users of the cluster, and checks that no acknowledged change is lost."""

    def __init__(self, keyspaces: KeyspaceWorkload, seed: int) -> None:
        """Prepare the workload. `keyspaces` sends its requests and collects the stored layouts."""
        self._keyspaces = keyspaces
        self._random = random_stream(seed, "user_operator")
        self._per_s = keyspaces.workload.params.user_changes_per_s
        self._requests = 0
        self._first_epoch = 0  # the epoch in which the first user was created, if acknowledged
        self._names = [ADMIN_USER]  # the users that may exist
        self._drop_requested: set[str] = set()
        self._created: dict[str, int] = {}  # name -> epoch of the acknowledged creation
        self._dropped: dict[str, int] = {}  # name -> epoch of the acknowledged drop

    def run(self, until_us: int) -> None:
        """Request changes at random times until `until_us`."""
        events = self._keyspaces.events
        if not self._per_s or events.now_us >= until_us:
            return
        events.after(int(self._random.expovariate(self._per_s / SECOND)), self.run, until_us)
        self._requests += 1
        name = f"u{self._requests}"
        change: InitializeAuth | CreateUser | DropUser
        if not self._first_epoch and self._random.random() < 0.5:
            change = InitializeAuth(name, TokenKey(name, b""), timeout_ms=_TIMEOUT_MS)
        elif self._random.random() < _CREATE_SHARE or not self._names:
            self._names.append(name)
            change = CreateUser(name, (ADMIN_ROLE,), timeout_ms=_TIMEOUT_MS)
        else:
            change = DropUser(self._random.choice(self._names), timeout_ms=_TIMEOUT_MS)
            self._drop_requested.add(change.name)
        self._keyspaces.send(change, partial(self._on_response, change))

    def _on_response(
        self, change: InitializeAuth | CreateUser | DropUser, response: object
    ) -> None:
        if not isinstance(response, ChangeResponse):
            return
        self._keyspaces.workload.count("user changes applied")
        if isinstance(change, CreateUser):
            self._created[change.name] = response.epoch
        elif isinstance(change, DropUser):
            self._dropped[change.name] = response.epoch
            self._names = [name for name in self._names if name != change.name]
        elif self._first_epoch:
            raise Violation("A2", "two proposals of the first user were acknowledged")
        else:
            self._first_epoch = self._created[ADMIN_USER] = response.epoch

    def check_final_state(self) -> None:
        """Raise `Violation` if a stored layout lacks an acknowledged change or has no admin."""
        layouts = self._keyspaces.stored_layouts()
        for layout in layouts:
            self._check_layout(layout)
        newest = max((*self._created.values(), *self._dropped.values()), default=0)
        if layouts[-1].epoch < newest:
            raise Violation("A1", f"no disk has the acknowledged user change of epoch {newest}")
        key_ids = {layout.auth.token_keys[0].key_id for layout in layouts if layout.auth}
        if len(key_ids) > 1:
            raise Violation("A2", f"the first user was created {len(key_ids)} times")

    def _check_layout(self, layout: Layout) -> None:
        names = [] if layout.auth is None else [user.name for user in layout.auth.users]
        if not names and (layout.auth is not None or 0 < self._first_epoch <= layout.epoch):
            raise Violation("A2", f"layout epoch {layout.epoch} has no admin")
        for name, epoch in self._created.items():
            if epoch <= layout.epoch and name not in names and name not in self._drop_requested:
                raise Violation("A1", f"user {name} is missing from layout epoch {layout.epoch}")
        for name, epoch in self._dropped.items():
            if epoch <= layout.epoch and name in names:
                raise Violation("A1", f"dropped user {name} is in layout epoch {layout.epoch}")
