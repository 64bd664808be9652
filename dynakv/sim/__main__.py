"""Run simulations, print a summary of each, and exit with 1 once an invariant is violated."""

import argparse
import sys
import time
from collections.abc import Sequence

from dynakv.sim.env.params import draw, draw_raft, draw_raft_ring, draw_ring
from dynakv.sim.scenarios.base import SimResult
from dynakv.sim.scenarios.leaderless import simulate, simulate_ring
from dynakv.sim.scenarios.raft import simulate_raft, simulate_raft_ring


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one simulation for each requested seed, and return the exit status.

    The first violated invariant ends the command with status 1. The last line of the output is a
    hash of all events of the last simulation, which shows whether two simulations were identical.
    """
    parser = argparse.ArgumentParser(prog="python -m dynakv.sim", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed (default 1)")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to run (default 1)")
    parser.add_argument(
        "--minutes",
        type=float,
        default=1.0,
        help="virtual minutes during which faults are injected (default 1)",
    )
    parser.add_argument("--nodes", type=int, help="number of nodes (default: drawn from the seed)")
    parser.add_argument("--raft", action="store_true", help="use a Raft keyspace")
    parser.add_argument("--ring", action="store_true", help="add and remove nodes during the run")
    parser.add_argument(
        "--quiet", action="store_true", help="print one line for each seed that passes"
    )
    options = parser.parse_args(arguments)
    trace_hash = ""
    for seed in range(options.seed, options.seed + options.seeds):
        seconds = max(1, round(options.minutes * 60))
        start_s = time.perf_counter()
        if options.raft and options.ring:
            result = simulate_raft_ring(draw_raft_ring(seed, seconds, options.nodes))
        elif options.raft:
            result = simulate_raft(draw_raft(seed, seconds, options.nodes))
        elif options.ring:
            result = simulate_ring(draw_ring(seed, seconds, options.nodes))
        else:
            result = simulate(draw(seed, seconds, options.nodes))
        real_s = time.perf_counter() - start_s
        print_result(result, real_s, quiet=options.quiet)
        trace_hash = result.trace_hash
        if result.violation:
            print(trace_hash)
            return 1
    print(trace_hash)
    return 0


def print_result(result: SimResult, real_s: float, *, quiet: bool) -> None:
    """Print the summary of a simulation, and its last events if an invariant was violated."""
    params = result.params
    status = "VIOLATION" if result.violation else "ok"
    failed = sum(c for description, c in result.counts.items() if description.startswith("failed"))
    print(
        f"seed {params.seed}: {status}, {params.nodes} nodes, {result.counts.get('ok', 0)} entries"
        f" ok, {failed} failed, {sum(result.faults.values())} faults,"
        f" {result.virtual_s / real_s:.0f} virtual seconds per second"
    )
    if quiet and not result.violation:
        return
    print("parameters:", *params.lines(), sep="\n")
    for title in ("counts", "faults", "network", "log_events"):
        counts = getattr(result, title)
        print(f"{title}: " + ", ".join(f"{name} {counts[name]}" for name in sorted(counts)))
    if result.violation:
        print("last events:", *(f"  {line}" for line in result.last_lines), sep="\n")
        print(f"seed {params.seed} violated {result.violation}")


if __name__ == "__main__":
    sys.exit(main())
