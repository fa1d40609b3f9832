"""Compares generated projects under Docker Compose, `vagga up` and `vagga deploy`.

The results must be equal, unless vagga stops or the manual names the difference. vagga must refuse what Compose refuses.
The exit code is 1 after an unnamed difference, or if too few of the valid projects run.
"""

import argparse
import contextlib
import json
import os
import re
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import replace
from pathlib import Path

from .cases import Case, generate, mistyped_variants, vocabulary_problems
from .differences import Difference, manual_problems
from .runs import Comparer, Outcome
from .shrinking import Shrinker
from .spelling import describe, fingerprint
from .tools import Development, Production

TOOLS = {tool.name: tool for tool in (Development, Production)}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("generate", description=__doc__)
    parser.add_argument("--print", type=int, metavar="SEED", help="print the project of this seed, and run nothing")
    parser.add_argument("--check", action="store_true", help="only check the generator's tables against the schema and the manual")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first project; the others count up (1)")
    parser.add_argument("--development", type=int, default=10, metavar="COUNT", help="projects for `vagga up` (10)")
    parser.add_argument("--production", type=int, default=2, metavar="COUNT", help="projects for `vagga deploy` (2)")
    parser.add_argument("--max-steps", type=int, metavar="COUNT", help="omit the later operations of each project; 1 leaves only `up`")
    parser.add_argument("--jobs", type=int, default=4, help="parallel projects, at most 8 (4)")
    parser.add_argument("--cache", type=Path, metavar="DIR", help="keep the results of Docker Compose for later runs")
    parser.add_argument("--resume", type=Path, metavar="FILE", help="append the seeds without a difference to FILE, and skip those that it has")
    parser.add_argument("--shrink", type=int, default=30, metavar="TRIALS", help="runs for shrinking each kind of difference (30)")
    parser.add_argument("--only", default="", metavar="REGEX", help="shrink only the kinds of difference that match")
    parser.add_argument("--min-ran", type=int, default=0, metavar="PERCENT", help="the share of valid projects that must run (0)")
    return parser.parse_args()


def cpu_seconds() -> float:
    """Returns the CPU time of the test's PID namespace, including the daemons and all processes that have exited."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            ticks += sum(map(int, path.read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def read_passed(path: Path | None) -> dict[tuple[str, int, str], str]:
    """Returns the verdicts by tool, seed and fingerprint."""
    records = map(json.loads, path.read_text().splitlines()) if path and path.exists() else ()
    return {(record["tool"], record["seed"], record["fingerprint"]): record["verdict"] for record in records}


def search(comparer: Comparer, name: str, options: argparse.Namespace, found: dict[str, tuple[Case, Difference]]) -> bool:
    """Adds the earliest example of each kind of difference to `found`. Returns whether enough projects have run."""
    passed = read_passed(options.resume)
    verdicts: Counter[str] = Counter()
    cases = []
    for case in map(generate, range(options.seed, options.seed + getattr(options, name))):
        case = replace(case, steps=case.steps[: options.max_steps])
        if verdict := passed and passed.get((name, case.seed, fingerprint(case))):
            verdicts[verdict] += 1
        else:
            cases.append(case)
    cpu_before = cpu_seconds()
    runs_before = comparer.oracle.run_count

    def compare(case: Case) -> list[tuple[Case, Outcome]]:
        variants = filter(comparer.is_misread, mistyped_variants(case) if TOOLS[name] is Development else [])
        return [(each, comparer.compare(TOOLS[name], each)) for each in (case, *variants)]

    with ThreadPoolExecutor(options.jobs) as pool:
        for future in as_completed([pool.submit(compare, case) for case in cases]):
            results = future.result()
            case, outcome = results[0]
            verdicts[outcome.verdict] += 1
            examples = [(variant, difference) for variant, result in results for difference in result.differences]
            kinds = sorted({difference.kind.partition(": ")[2] for _, difference in examples})
            print(f"{name}, seed {case.seed}: {outcome.verdict}", *[f"with differences {kinds}"] * bool(kinds), outcome.reason)
            for variant, difference in examples:
                if difference.kind not in found or difference.step < found[difference.kind][1].step:
                    found[difference.kind] = (variant, difference)
                    print(f"  {difference}")
            if options.resume and not examples:
                with options.resume.open("a") as file:
                    record = {"tool": name, "seed": case.seed, "fingerprint": fingerprint(case), "verdict": outcome.verdict}
                    print(json.dumps(record | {"reason": outcome.reason}), file=file)
    counts = ", ".join(f"{count} {verdict}" for verdict, count in verdicts.most_common())
    cost = (cpu_seconds() - cpu_before) / max(len(cases), 1)
    docker_runs = comparer.oracle.run_count - runs_before
    print(f"{name}: {counts}; {cost:.2f} CPU seconds for each of {len(cases)} projects in this run, with {docker_runs} runs of Docker")
    if verdicts["unverified"] > 1 + verdicts.total() // 10:
        print(f"{name}: Docker Compose cannot run over 10% of the projects; see the lines with `unverified`")
        return False
    ran = verdicts["ran"] + verdicts["ran after opening ports"]
    if 100 * ran < options.min_ran * max(ran + verdicts["stopped"], 1):
        print(f"{name}: fewer than {options.min_ran}% of the valid projects ran")
        return False
    return True


def shrink(comparer: Comparer, case: Case, difference: Difference, max_trials: int) -> str:
    def reproduce(candidate: Case) -> Difference | None:
        differences = comparer.compare(TOOLS[difference.tool], candidate).differences
        return next((other for other in differences if other.kind == difference.kind), None)

    shrinker = Shrinker(case, difference, reproduce, max_trials)
    shrinker.shrink()
    return f"\n=== {difference.kind} (seed {case.seed})\n{shrinker.difference}\n{describe(shrinker.case)}"


def main() -> int:
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    options = parse_options()
    if options.print is not None:
        print(describe(generate(options.print)), end="")
        return 0
    problems = vocabulary_problems() + manual_problems()
    if problems or options.check:
        print(*problems, sep="\n")
        return int(bool(problems))
    found: dict[str, tuple[Case, Difference]] = {}
    comparer = Comparer(options.cache)
    enough_ran = [search(comparer, name, options, found) for name in TOOLS if getattr(options, name)]
    selected = [example for kind, example in found.items() if options.shrink and re.search(options.only, kind)]
    with ThreadPoolExecutor(options.jobs) as pool:
        for report in as_completed([pool.submit(shrink, comparer, case, difference, options.shrink) for case, difference in selected]):
            print(report.result(), end="")
    print(f"{len(found)} kinds of unnamed difference", *sorted(found), sep="\n  ")
    return int(bool(found) or not all(enough_ran))


sys.exit(main())
