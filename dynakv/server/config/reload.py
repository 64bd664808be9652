"""The reload of a running node's configuration, which SIGHUP requests.

Only the log level and the contents of the certificate files can change without a restart.
"""

import asyncio
import signal
from collections.abc import Callable

import structlog

from dynakv.errors import UsageError
from dynakv.observability.logging import set_log_level
from dynakv.security.tls import NodeTls
from dynakv.server.config.schema import ServerConfig

log = structlog.get_logger()


class ConfigReloader:
    """Loads the configuration again after each SIGHUP. Create it in the running event loop."""

    def __init__(self, config: ServerConfig, load_config: Callable[[], ServerConfig]) -> None:
        """Install the signal handler.

        Args:
            config: The configuration with which the node has started.
            load_config: Reads the same sources again, and raises `UsageError` if they are invalid.
        """
        self._config = config
        self._load_config = load_config
        self._requested = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._requested.set)

    async def run(self, tls: NodeTls | None) -> None:
        """Serve reload requests one at a time, until cancelled."""
        while True:
            await self._requested.wait()
            self._requested.clear()
            if tls is not None:
                tls.request_reload()
            await self._reload()

    async def _reload(self) -> None:
        try:
            config = await asyncio.to_thread(self._load_config)
        except UsageError as error:
            log.warning("config_reload_failed", reason=str(error))
            return
        set_log_level(config.log.level)
        changed = [
            name
            for name, section in config
            if name != "log" and section != getattr(self._config, name)
        ]
        log.info("config_reloaded", new_level=config.log.level, needs_restart=changed)
