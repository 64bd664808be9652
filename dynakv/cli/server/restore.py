"""x"""

from pathlib import Path

from dynakv.cli.common import terminal
from dynakv.storage.snapshot.restore import restore


def run_restore(data_dir: Path, snapshot: Path, *, discard: bool) -> None:
    """Restore, and say what was done and what comes next. Raises UsageError, StorageError."""
    done = restore(data_dir, snapshot, discard=discard)
    terminal.print_stderr(
        f"node {done.node_id} restored as of commit {done.commit_sequence:,}: {done.rows:,} rows; "
        f"new incarnation {done.incarnation:016x}"
    )
    if done.corrupt_rows:
        terminal.print_stderr(
            f"{done.corrupt_rows:,} of these rows are damaged: they are never served, and come "
            "back from other replicas where there are any; where that is not enough, restore "
            "another one"
        )
    if done.old_database is not None:
        terminal.print_stderr(f"the old database is in {done.old_database}")
    if done.members == 1:
        terminal.print_stderr(
            "start the node: it serves nobody until another member tells it what it may have"
            " forgotten; if there is no other let it go on with what it holds:"
            f" dynakv-admin recover --accept-loss --node {done.node_id}"
        )
        return
    terminal.print_stderr(
        f"start the node: its {done.recovering_groups:,} shard groups take writes at once, and "
        "answer when they have merged enough other replicas (`dynakv-admin status` shows how "
        "many are left)"
    )
