"""Creation of a cluster's first user, and the reset of a lost admin password.

No API can do either. A node proposes the change itself, and only from its configuration or its data
directory. Several nodes may propose the first user at once, and the meta leader accepts only one.

`dynakv reset-admin` writes a password hash into the data directory of a stopped node. At its next
start, the node commits that hash through the meta group and deletes the file. The command cannot
edit the node's layout, because the other members would then have a different one.
"""

import asyncio
import os
from pathlib import Path
from typing import Final

import structlog

from dynakv import limits
from dynakv.api.common.accounts import generate_token_key
from dynakv.api.common.submit import change_layout
from dynakv.core.auth.changes import ADMIN_USER, InitializeAuth, NodeOnlyChange, ResetAdmin
from dynakv.core.caller import INTERNAL_CALLER
from dynakv.errors import Failure, StorageError, UsageError
from dynakv.interfaces import AccessControl, ClientHandler
from dynakv.security.durable_files import sync
from dynakv.security.encryption import EncryptionKey, MasterKeys
from dynakv.server.config.schema import ServerConfig
from dynakv.storage.sqlite import directory

_RETRY_S: Final = limits.topology.ADMIN_PROPOSAL_RETRY_MS / 1000
_TIMEOUT_MS: Final = limits.topology.CHANGE_TIMEOUT_MS
_HASH_PREFIX: Final = "$argon2id$"

log = structlog.get_logger()


def request_admin_reset(data_dir: Path, password_hash: str, master_keys: MasterKeys | None) -> None:
    """Make a stopped node give `admin` this password hash at its next start.

    Raises:
        StorageError: The node is running, or the data directory is missing, cannot be written, or
            is encrypted and needs other `master_keys`.
    """
    locked = directory.lock(data_dir, create=False, master_keys=master_keys)
    path = locked.path / directory.ADMIN_RESET
    unfinished = path.with_suffix(".unfinished")
    try:
        # The node's user owns this directory, so a command that runs as root follows no link in it.
        unfinished.unlink(missing_ok=True)
        with unfinished.open("xb") as file:
            os.fchmod(file.fileno(), 0o600)
            if os.geteuid() == 0:
                owner = locked.path.stat()
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
            file.write(locked.key.encrypt(password_hash.encode()))
            file.flush()
            os.fsync(file.fileno())
        unfinished.rename(path)
        sync(locked.path)
    except OSError as error:
        raise StorageError(f"{path} cannot be written: {error.strerror}") from None
    finally:
        locked.release()


async def warn_if_users_exist(node: ClientHandler) -> None:
    """Wait until the cluster has users, and log that this node does not authenticate them."""
    while node.layout().auth is None:  # noqa: ASYNC110 - the layout has no event
        await asyncio.sleep(limits.security.USERS_CHECK_INTERVAL_MS / 1000)
    log.warning("authentication_off", remedy="set auth.enabled = true and restart this node")


class AdminSetup:
    """Proposes the first user while the cluster has none, and then any requested admin reset."""

    def __init__(
        self, config: ServerConfig, node: ClientHandler, access: AccessControl, key: EncryptionKey
    ) -> None:
        """Prepare the task. Nothing happens before `run`. `key` is the node's data key."""
        self._key = key
        self._config = config
        self._node = node
        self._access = access
        self._logged_reason = ""

    async def run(self) -> None:
        """Return when the cluster has users and no reset is pending."""
        while self._node.layout().auth is None:
            change = await self._read_first_admin()
            if isinstance(change, InitializeAuth):
                await self._commit(change)
            else:
                self._log_pending(change)
            await asyncio.sleep(_RETRY_S)
        if not self._config.in_memory:
            path = self._config.node.data_dir / directory.ADMIN_RESET
            try:
                await self._reset_admin(path)
            except (OSError, ValueError) as error:
                log.warning("admin_reset_failed", path=str(path), reason=str(error))

    async def _read_first_admin(self) -> InitializeAuth | str:
        """Return the change that creates the configured admin, or the reason why there is none."""
        try:
            password = await asyncio.to_thread(self._config.auth.read_admin_password)
        except UsageError as error:
            return str(error)
        if password is None:
            return "the cluster has no users yet. Set auth.admin_password_file on one of its nodes"
        password_hash = await self._access.hash_password(password)
        if isinstance(password_hash, Failure):
            return f"the configured admin password cannot be used: {password_hash.reason}"
        return InitializeAuth(password_hash, generate_token_key(), timeout_ms=_TIMEOUT_MS)

    async def _reset_admin(self, path: Path) -> None:
        try:
            stored = await asyncio.to_thread(path.read_bytes)
        except FileNotFoundError:
            return
        password_hash = (self._key.decrypt(stored) or b"").decode("ascii")
        if not password_hash.startswith(_HASH_PREFIX):
            raise ValueError(
                "the file is damaged or has another key. Run `dynakv reset-admin` again"
            )
        await self._commit(ResetAdmin(password_hash, timeout_ms=_TIMEOUT_MS))
        # If the file came back after a power failure, it would undo a later password change.
        await asyncio.to_thread(path.unlink)
        await asyncio.to_thread(sync, path.parent)

    async def _commit(self, change: NodeOnlyChange) -> None:
        """Propose a change until it is in this node's layout, or another node has created users."""
        is_first = isinstance(change, InitializeAuth)
        reason = ""
        while self._admin_hash() != change.password_hash:
            if is_first and self._node.layout().auth is not None:
                return
            self._log_pending(reason)
            result = await change_layout(self._node, change, INTERNAL_CALLER)
            if not isinstance(result, Failure):
                break
            reason = result.reason
            await asyncio.sleep(_RETRY_S)
        operation = "create_first_admin" if is_first else "reset_admin"
        self._access.audit_change(INTERNAL_CALLER, operation, {"user": ADMIN_USER})
        if is_first:
            log.info("admin_created", user=ADMIN_USER)
        else:
            log.warning("admin_reset", user=ADMIN_USER)

    def _admin_hash(self) -> str | None:
        state = self._node.layout().auth
        users = () if state is None else state.users
        return next((user.password_hash for user in users if user.name == ADMIN_USER), None)

    def _log_pending(self, reason: str) -> None:
        if reason and reason != self._logged_reason:
            self._logged_reason = reason
            log.warning("admin_pending", reason=reason)
