"""The `dynakv salvage` command. `storage/salvage/procedure.py` does the actual work."""

from pathlib import Path

from dynakv.cli.common import terminal
from dynakv.security.encryption import MasterKeys
from dynakv.storage.salvage.procedure import salvage


def run_salvage(data_dir: Path, master_keys: MasterKeys | None) -> None:
    """Salvage a data directory, and print the result and the next steps.

    Raises:
        StorageError: The directory cannot be salvaged, or a file could not be read or written.
    """

    def on_progress(rows: int) -> None:
        terminal.print_stderr(f"{rows:,} rows copied")

    result = salvage(data_dir, "an operator ran dynakv salvage", None, on_progress, master_keys)
    if result is None:
        terminal.print_stderr("An interrupted salvage has been finished. Now start the node.")
        return
    terminal.print_stderr(f"node {result.node_id} salvaged: {result.rows:,} rows copied")
    if result.lost_commits:
        terminal.print_stderr(f"commits or metadata may be lost: {result.lost_commits}")
    if not result.recovering_groups:
        terminal.print_stderr("Now start the node. All of its shard groups are complete.")
    elif result.members == 1:
        terminal.print_stderr(
            f"Now start the node. {result.recovering_groups:,} shard groups may have lost data, "
            "and serve no reads because there are no other replicas. Restore a snapshot, or accept "
            f"the loss with: dynakv-admin accept-data-loss --node {result.node_id}"
        )
    else:
        terminal.print_stderr(
            f"Now start the node. It repairs {result.recovering_groups:,} shard groups from other "
            "replicas. `dynakv-admin status` shows how many are still recovering."
        )
