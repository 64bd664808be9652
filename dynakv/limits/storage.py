"""Limits of the storage engine: transactions, reads, the commit log, SQLite and snapshots."""

from typing import Final

# Rows that one transaction writes.
TRANSACTION_ROWS_MAX: Final = 1_000

# Bytes that one transaction writes.
TRANSACTION_BYTES_MAX: Final = 4 << 20

# Total size of the existing rows that one operation replaces. A request of a few bytes can delete a
# value of 8 MiB.
REPLACED_BYTES_MAX: Final = 16 << 20

# Rows that Raft groups have applied, and whose write to the commit log waits for the next
# transaction.
DEFERRED_ROWS_MAX: Final = 4_096

# Keys in one SQL statement and in one reader task.
READ_KEYS_MAX: Final = 256

# A scan first reads this many rows, and estimates from their size how many more fit in its page.
SCAN_FIRST_CHUNK_ROWS: Final = 32

# A reader task ends early when it has read values of this total size.
READ_TASK_BYTES_MAX: Final = 4 << 20

# Read connections. Each has its own thread and runs one task at a time.
READERS: Final = 2

# Values up to this size are read from SQLite many per statement. Larger ones are read one by one.
INLINE_VALUE_BYTES_MAX: Final = 4096

# Rows in one page of a background scan. A page keeps a reader thread busy for a few milliseconds.
PAGE_ROWS_MAX: Final = 256

# Bytes in one page of a scan.
PAGE_BYTES_MAX: Final = 256 << 10

# A scan that divides a page among shard groups reads this many additional rows, so that small pages
# are full too.
SCAN_EXTRA_ROWS: Final = 4

# A scan of many shard groups reads one in N of them first, to estimate where its page ends.
SCAN_SAMPLE_STEP: Final = 16

# The row cache tracks this many keys that were written while a slow read was in flight: about one
# second of writes.
CACHE_WRITTEN_KEYS_MAX: Final = 20_000

# The active memtable is flushed when it has this many rows. The memtable that is being flushed may
# hold as many again.
MEMTABLE_ROWS_MAX: Final = 16_384

# The active memtable is also flushed when its batches take this much of the commit log. The log
# holds about twice as much. Flushing or replaying this amount takes about a tenth of a second.
COMMIT_LOG_BYTES_MAX: Final = 16 << 20

# On a small disk, one memtable's batches take at most 1/N of the space that is kept free, because
# their rows may need six times as much space in the database.
COMMIT_LOG_RESERVE_DIVISOR: Final = 16

# The batches of one full memtable are deleted from the commit log in this many steps.
COMMIT_LOG_TRIM_STEPS: Final = 32

# The commit log's WAL is checkpointed and reused at about this size. One commit waits for that.
COMMIT_LOG_CHECKPOINT_BYTES: Final = 2 << 20

# SQLite page cache of the commit log. An append needs only the last pages of the table.
COMMIT_LOG_CACHE_BYTES: Final = 1 << 20

# The node checks at this interval that its files have not been removed or replaced.
FILE_CHECK_MS: Final = 500

# The writer checkpoints after SQLite's WAL has grown by this much.
CHECKPOINT_BYTES: Final = 8 << 20

# When the WAL is larger than this, the writer waits for the readers so that it can restart the WAL.
WAL_BYTES_MAX: Final = 8 * CHECKPOINT_BYTES

# The writer waits this long for the readers. A reader task takes a few milliseconds.
WAL_RESTART_WAIT_MS: Final = 250

# A connection waits this long for a lock that another process holds.
BUSY_TIMEOUT_MS: Final = 5_000

# Prepared statements that a connection keeps: enough for every size of every multi-row statement.
STATEMENTS_MAX: Final = 64

# Incremental vacuum starts when the database has more free 4 KiB pages than this and than a quarter
# of the file.
FREE_PAGES_MAX: Final = 1_024

# Pages that one vacuum step releases. A step occupies the writer thread for about 10 ms.
VACUUM_PAGES_MAX: Final = 1_024

# Pause between vacuum steps, so that writes have priority.
VACUUM_PAUSE_MS: Final = 100

# A node that halts on corruption waits this long for its report to be durable, and otherwise exits.
CORRUPTION_REPORT_WRITE_MS_MAX: Final = 30_000

# A salvage reports its progress, and notices a termination signal, at this interval.
SALVAGE_PROGRESS_INTERVAL_MS: Final = 2_000

# systemd is asked to wait this long for the next progress of a salvage.
SALVAGE_STALL_MS_MAX: Final = 300_000

# SQLite page cache of the new database during a salvage.
SALVAGE_CACHE_BYTES: Final = 64 << 20

# A salvage shortens the reason that it stores in each recovery mark to this length.
RECOVERY_REASON_CHARACTERS_MAX: Final = 300

# After a salvage, the node checks at this interval whether it can delete the damaged files.
SALVAGE_POLL_MS: Final = 500

# A node with encryption at rest reads its master key file at this interval.
MASTER_KEY_POLL_MS: Final = 1_000
MASTER_KEY_FILE_BYTES_MAX: Final = 128 << 10  # about 1,200 keys
# The encryption of an existing database reports its progress after this many SQLite instructions.
ENCRYPTION_PROGRESS_STEPS: Final = 10_000

# Fraction of the disk that stays free (see `core/store/disk_space.py`).
DISK_RESERVE_SHARE: Final = 0.05

# The reserve is at least this large, because the node itself needs working space.
DISK_RESERVE_BYTES: Final = 256 << 20

# The reserve is at most this fraction of the disk, which matters on disks below 1 GiB.
DISK_RESERVE_SHARE_MAX: Final = 0.25

# The lowest allowed `storage.in_memory_bytes_max` setting. A quarter of it is kept free, which must
# be enough for the largest value.
IN_MEMORY_BYTES_MIN: Final = 64 << 20

# The highest allowed setting. More than 1 TiB is almost certainly given in the wrong unit.
IN_MEMORY_BYTES_HARD_MAX: Final = 1 << 40

# The memory that the `memory` engine needs for a row, in addition to its key and value.
IN_MEMORY_ROW_BYTES: Final = 500

# The free disk space is measured at this interval.
FREE_SPACE_POLL_MS: Final = 100

# The highest allowed `storage.snapshot_wal_bytes_max` setting. More than 1 TiB is almost certainly
# given in the wrong unit.
SNAPSHOT_WAL_BYTES_HARD_MAX: Final = 1 << 40

# A snapshot's SQL statement reports progress after this many SQLite instructions. By the first
# report, its read transaction has started.
SNAPSHOT_PROGRESS_STEPS: Final = 1_000

# The WAL size and the free disk space are checked at this interval while a snapshot runs.
SNAPSHOT_POLL_MS: Final = 100

SNAPSHOT_NAME_BYTES_MAX: Final = 64

# A listing shows only this many of the newest snapshots.
SNAPSHOTS_LISTED_MAX: Final = 1_000

# --- Cluster backups -----------------------------------------------------------------------------

# A chunk of a backup ends with the page that takes it to this size, before compression.
BACKUP_CHUNK_BYTES: Final = 4 << 20

# No valid chunk is larger, compressed or not, because a page has about one largest value at most.
BACKUP_CHUNK_BYTES_MAX: Final = 24 << 20

# A manifest needs about 200 bytes for each chunk, so this is enough for about 5 TB of data.
BACKUP_MANIFEST_BYTES_MAX: Final = 256 << 20

# A restore sends a chunk in pages that end at this size or this number of records.
BACKUP_PAGE_BYTES: Final = 256 << 10
BACKUP_PAGE_RECORDS_MAX: Final = 1_000

# The default and the highest number of shard groups or chunks that a command works on at once.
BACKUP_PARALLEL: Final = 4
BACKUP_PARALLEL_MAX: Final = 64

# The default throttle, in bytes of uncompressed records per second.
BACKUP_BYTES_PER_SECOND: Final = 64 << 20

# The shortest interval at which a backup saves its progress. A restore saves it less often, because
# that changes the cluster's layout.
BACKUP_CHECKPOINT_MS: Final = 1_000
RESTORE_CHECKPOINT_MS: Final = 10_000

# An unfinished backup is resumed only within this time of its last write. After that, a new backup
# is worth more than the saved work, and pruning may delete the unfinished one.
BACKUP_RESUME_MS_MAX: Final = 3_600_000

# An unfinished backup is also resumed only within this time of its start. Every attempt writes to
# it, so a scheduler's retries would otherwise complete it with shard groups that are days old.
BACKUP_RESUME_AGE_MS_MAX: Final = 86_400_000

# A backup whose start time is further in the future than this was made with a wrong clock.
BACKUP_CLOCK_AHEAD_MS_MAX: Final = 60_000

# The time limit of one request to a node, and the time for which failed requests are repeated. The
# second covers an election or the restart of a node.
BACKUP_REQUEST_TIMEOUT_MS: Final = 30_000
BACKUP_RETRY_MS_MAX: Final = 120_000
BACKUP_RETRY_PAUSE_MS_MAX: Final = 2_000

# A request to S3 is repeated this many times, which covers an outage of about 20 s.
BACKUP_S3_RETRIES_MAX: Final = 20

# The export of a Raft group starts at most this many times if its node loses the view of the group.
BACKUP_GROUP_ATTEMPTS_MAX: Final = 5
