"""Print the branch coverage from a report of `coverage json`, and fail if it is too low.

The percentage that coverage.py prints mixes statements and branches, so it is higher.
"""

import json
import sys
from pathlib import Path

PERCENT_MIN = 85

totals = json.loads(Path(sys.argv[1]).read_text(encoding="utf-8"))["totals"]
percent = 100 * totals["covered_branches"] / totals["num_branches"]
print(
    f"{percent:.1f} % of {totals['num_branches']} branches are covered (minimum {PERCENT_MIN} %)."
)
sys.exit(percent < PERCENT_MIN)
