"""The `dynakv restore` command. `storage/snapshot/restore.py` does the actual work."""

from pathlib import Path

from dynakv.cli.common import terminal
from dynakv.security.encryption import MasterKeys
from dynakv.storage.snapshot.restore import restore


def run_restore(
    data_dir: Path, snapshot: Path, master_keys: MasterKeys | None = None, *, discard: bool
) -> None:
    """Restore a snapshot into a data directory, and print the result and the next steps.

    Raises:
        UsageError: The snapshot or the directory cannot be used for this restore.
        StorageError: A file could not be read or written.
    """
    result = restore(data_dir, snapshot, discard=discard, master_keys=master_keys)
    terminal.print_stderr(
        f"node {result.node_id} restored as of commit {result.commit_sequence:,}: {result.rows:,} "
        f"rows; new incarnation {result.incarnation:016x}"
    )
    if result.damaged_groups:
        terminal.print_stderr(
            f"The snapshot is corrupt, and rows of {result.damaged_groups:,} shard groups may have "
            "been left out. They will be repaired from other replicas if there are any. Otherwise, "
            "restore another snapshot."
        )
    if result.old_database is not None:
        terminal.print_stderr(f"the old database is in {result.old_database}")
    if result.members == 1:
        terminal.print_stderr(
            "Now start the node. The snapshot lists no other member, so the node cannot recover "
            "newer data, and will not serve requests until another member contacts it. If it is "
            "the only member, accept the loss of newer writes with: dynakv-admin "
            f"accept-data-loss --node {result.node_id}"
        )
        return
    terminal.print_stderr(
        f"Now start the node. Its {result.recovering_groups:,} shard groups accept writes "
        "immediately, and serve reads once they have been repaired from enough other replicas. "
        "`dynakv-admin status` shows how many are still recovering."
    )
