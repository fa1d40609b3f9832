"""judge.py SAMPLE...

Compares the samples of `sample`, which are given in the order of their times. The first third is the warm-up. The script prints each
resource that has grown between the middle and the last third, and then exits with code 1.
"""

import collections
import statistics
import sys

MAX_TOTAL_KB = 100_000
# The growth that counts as level. The counts allow for open connections and for a timer's unit.
TOLERANCE = {"heap": 1000, "descriptors": 8, "count": 2, "directory": 64}
# Go's garbage collector returns memory late. The test also compares Caddy's live heap.
# cantal's detailed history fills for one hour, which is longer than the test.
HEAP_TOLERANCE = {"caddy": 6000, "cantal": 3000}
# Each directory that may grow, and the rule that bounds it.
BOUNDS = {
    "/var/lib/lithos-data": "the application's own data, and one mirror of it",
    "/var/lib/lithos/images": "the last releases, and those of a week's backups while there is free space",
    "/var/lib/verwalter/carry": "one record for each kept image",
    "/var/lib/verwalter/schedule": "a fixed number of hourly, daily and weekly copies",
    "/var/lib/verwalter/states": "a fixed number of states for each role",
    "/var/lib/verwalter": "the events and the audit history, 1 MiB each",
    "/var/lib/verwalter-backup": "the retention of backups",
    "/var/lib/cantal": "one hour of detailed and one day of coarse history",
    "/var/log/lithos": "log rotation by size",
    "/var/log/verwalter": "a fixed number of render logs for each role",
    "/var/log/verwalter-requests": "log rotation by size",
    "/var/log/caddy": "Caddy's log rotation by size",
    "/var/log/journal": "journald's size limit",
    "/run/log/journal": "journald's size limit",
    "/run/verwalter-backup": "one entry for each retained backup",
}


def read_series(paths):
    series = collections.defaultdict(lambda: [0] * len(paths))
    for index, path in enumerate(paths):
        with open(path) as file:
            for kind, name, number in (line.split() for line in file if len(line.split()) == 3):
                series[kind, name][index] = int(number)
    # `du` includes the subdirectories, which have their own series.
    for kind, name in sorted(series, key=lambda key: len(key[1])):
        parent = (kind, name.rpartition("/")[0])
        if kind == "directory" and parent in series:
            series[parent] = [own - child for own, child in zip(series[parent], series[kind, name], strict=True)]
    return series


def bound(directory):
    return next((rule for path, rule in BOUNDS.items() if f"{directory}/".startswith(f"{path}/")), None)


def main(paths):
    series, third, problems = read_series(paths), len(paths) // 3, []
    for (kind, name), values in sorted(series.items()):
        before, after = statistics.median(values[third:-third]), statistics.median(values[-third:])
        line = f"{kind} {name}: {before:.0f}, and later {after:.0f}"
        tolerance = HEAP_TOLERANCE.get(name, TOLERANCE[kind]) if kind == "heap" else TOLERANCE.get(kind)
        has_grown = tolerance is not None and after - before > tolerance
        if kind == "directory" and has_grown and bound(name):
            print(f"{line} ({bound(name)})")
        elif has_grown:
            problems.append(f"{line}, in the samples {values}")
        elif kind != "directory":
            print(line)
    totals = [sum(sample) for sample in zip(*(values for (kind, _), values in series.items() if kind == "memory"), strict=True)]
    print(f"memory in total: at most {max(totals)} kB, and {statistics.median(totals[-third:]):.0f} kB in the last third")
    if max(totals) > MAX_TOTAL_KB:
        problems.append(f"the daemons need more than {MAX_TOTAL_KB} kB: {totals}")
    sys.exit("\n".join(problems) or None)


main(sys.argv[1:])
