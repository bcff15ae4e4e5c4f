"""Run the failover, throughput, coordination and recipes benchmarks. The individual scripts have more options."""

import argparse
import sys

from bench import coordination, failover, recipes, throughput


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="fewer and shorter rounds")
    parser.add_argument("--tiny", action="store_true", help="minimal sizes, as a smoke test")
    parser.add_argument("--json", action="store_true", help="print one JSON object per benchmark")
    options = parser.parse_args(argv)
    passed_on = [f"--{name}" for name, given in vars(options).items() if given]
    worst = 0
    benchmarks = {"failover": failover, "throughput": throughput, "coordination": coordination, "recipes": recipes}
    for name, benchmark in benchmarks.items():
        print(f"== {name} (python -m bench.{name})", file=sys.stderr, flush=True)
        worst = max(worst, benchmark.main(passed_on))
    return worst


if __name__ == "__main__":
    sys.exit(main())
