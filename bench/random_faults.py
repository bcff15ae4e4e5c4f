"""Repeats the scenario `random_faults` with different seeds, to search for rare failures.

    python -m bench.random_faults                        # 10 minutes
    python -m bench.random_faults --minutes 60
    python -m bench.random_faults --seed 4711 --once     # repeat the choices of an earlier run

Each run has a new cluster. It ends with a check of every acknowledged record, of the replicas byte for byte, and of the
leaders of each epoch, and checks that the cluster finishes its work and goes quiet. The first run that fails ends the
search; its events and logs are kept.
"""

import argparse
import random
import sys
import time
from pathlib import Path

from bench.load import load_average
from brokerdemo.scenario import report, runner
from brokerdemo.scenario.declare import load_file

SCENARIO = Path(__file__).resolve().parent.parent / "scenarios" / "random_faults.py"


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=10, help="duration of the search (default: 10)")
    parser.add_argument("--seed", type=int, help="seed of the first run; later runs count up (default: random)")
    parser.add_argument("--once", action="store_true", help="one run only")
    options = parser.parse_args(argv)
    (scenario,) = load_file(SCENARIO)
    seed = random.SystemRandom().randrange(1 << 31) if options.seed is None else options.seed
    end = time.monotonic() + options.minutes * 60
    runs = 0
    while True:
        result = runner.run(scenario, runner.RunOptions(seed=seed, repeat=1))
        runs += 1
        print(
            f"seed {seed}: {'ok' if result.trouble is None else 'FAILED'}, load average {load_average():.1f}",
            flush=True,
        )
        if result.trouble is not None:
            print(*report.lines(result, lambda text, _role: text), f"results {result.directory}", sep="\n")
            print(f"again: python -m bench.random_faults --seed {seed} --once")
            return 1
        if options.once or time.monotonic() > end:
            print(f"{runs} runs, no acknowledged record lost, and every cluster converged")
            return 0
        seed += 1


if __name__ == "__main__":
    sys.exit(main())
