"""Plays an ordinary day: applications work without a break, while an operator maintains their cluster.

    python -m tests.applications.day --layout spread --restarts 20

    site.py           Three nodes with TLS and passwords behind HAProxy, configured as in the manual's recipe.
    applications.py   redis-py, ioredis, BullMQ, Celery, pika and boto3, with values of up to 30 MB.
    operator.py       Rolling restarts, a new node for an old one, a new certificate, new passwords and a backup.
    audit.py          Every counter, job, message and object version is exact, and no application has seen an error.

Nothing crashes. The programs in `tests.crash` cover that.
"""

import random
import sys
import time

from tests.applications.day.applications import KINDS, Applications
from tests.applications.day.audit import audit
from tests.applications.day.operator import TASKS, Operator
from tests.applications.day.site import Site
from tests.harness.modules import argument_parser


def main() -> int:
    """Plays the day that the command line asks for."""
    parser = argument_parser(__doc__)
    parser.add_argument("--layout", choices=("whole", "spread"), default="spread")
    parser.add_argument("--restarts", type=int, default=1, help="how many times each node is restarted in turn")
    parser.add_argument("--seed", type=int, default=1, help="selects the order of the tasks, and the values")
    parser.add_argument("--applications", nargs="+", choices=KINDS, default=list(KINDS))
    parser.add_argument("--tasks", nargs="*", choices=TASKS, default=list(TASKS), help="apart from the restarts")
    parser.add_argument("--pace-ms", type=float, default=50, help="how long an application sleeps between two steps")
    parser.add_argument(
        "--busy",
        action="store_true",
        help="for an overloaded machine: raise the election timeout, drain-timeout and the timeouts of the libraries",
    )
    options = parser.parse_args()
    print(f"layout {options.layout}, seed {options.seed}", flush=True)
    begun = time.monotonic()
    with Site(is_spread=options.layout == "spread", is_busy=options.busy) as site:
        with Applications(site, options.applications, options.seed, options.pace_ms / 1000) as applications:
            operator = Operator(site, applications, random.Random(options.seed))
            operator.work(options.tasks, options.restarts)
        problems = audit(site, applications.all, operator.backups)
        assert not problems, "\n".join(["the audit has failed:", *problems])
    print(f"{options.restarts} rolling restarts in {time.monotonic() - begun:.0f} s, and everything is exact")
    return 0


if __name__ == "__main__":
    sys.exit(main())
