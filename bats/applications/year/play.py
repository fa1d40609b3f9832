"""Draws or replays an operator's operations, and checks the rules of model.py after each one. Start it with ./run.

Before each operation, files.py writes files at random places beside the mounted code.

An operation is written as NAME[:ARGUMENT][+TWIST]:

    write                        places five orders; one more follows every operation
    release:KIND                 deploys a migration: job, startup, destructive-job, destructive-startup, or failing, which is a job
                                 that deletes the orders and fails, and is deployed four times
    rollback, backup, undo, move
    preview                      deploys to a copy, which it creates the first time, and deletes the orders there
    prune:HOURS                  lets time pass, and prunes
    restore:N, restore-data:N    restores the Nth newest suitable backup, with or without its release
    add-node, off-site           adds a node, or off-site storage
    remove-node:data|other       removes the data node after a drain, or another node
    lose-node:data|other         cuts a node's power, recovers the data if necessary, and removes the node
    recreate:here|elsewhere      removes the application, and creates it again without `--data` or with another node
    rebuild                      loses all nodes, and rebuilds the cluster on a new server
    power-cut                    cuts the data node's power, and boots it
    missing-disk:copy|empty      gives the data node a data disk, boots it with an old copy or nothing in its place, and mounts the disk
    old-image:restore|accept     resets the only server to an image from before its last off-site backup, and restores or accepts
    ledger:FAULT                 restores a second application, with PostgreSQL, to past seconds: after none, a power-cut, or a stall
                                 of its destinations. Operations that destroy a disk remove that application first

    +twice                       repeats the command
    +interruptN                  presses Ctrl-C after N lines of output, and then repeats the command
    +writes, +backup, +release   places orders, takes a backup or deploys at the same time
"""

import argparse
import random
import signal
import sys
import time

import servers
from model import Violation
from operations import Operator

REPETITIONS = ["twice", "interrupt"]
CONCURRENT = ["writes", "writes", "backup"]


def draw(generator, operator, has_ledger):
    """Returns an operation that is possible now."""
    nodes, indexes = len(operator.nodes), [0, 0, 1, 2, 5, 9]
    # Each row has the name, the weight, the arguments and the twists.
    choices = [
        ("write", 1, [], []),
        ("release", 3, ["job", "startup"], REPETITIONS + CONCURRENT),
        ("release", 2, ["destructive-job", "destructive-startup"], REPETITIONS),
        ("release", 1, ["failing"], []),
        ("rollback", 4 * bool(operator.can_roll_back()), [], REPETITIONS + ["writes"]),
        ("backup", 2, [], REPETITIONS + CONCURRENT),
        ("prune", 3, [1, 20, 20, 60, 200, 400, 800], REPETITIONS),
        ("restore", 3 * bool(operator.restorable(True)), indexes, REPETITIONS + ["release"]),
        ("restore-data", 2 * bool(operator.restorable(False)), indexes, REPETITIONS + ["release"]),
        ("undo", 5 * bool(operator.undo_target), [], REPETITIONS),
        ("move", 3 * (nodes > 1), [], REPETITIONS + CONCURRENT),
        ("add-node", {1: 4, 2: 1, 3: 0}[nodes], [], REPETITIONS + ["writes"]),
        ("remove-node", 2 * (nodes - 1), ["data", "data", "other"], REPETITIONS + ["writes"]),
        ("lose-node", 2 * (nodes - 1), ["data", "data", "other"], REPETITIONS),
        ("recreate", 1, ["here", "elsewhere"][:nodes], REPETITIONS),
        ("off-site", 1 * (not operator.storage_url), [], REPETITIONS),
        ("rebuild", 2 * bool(operator.storage_url), [], REPETITIONS),
        ("power-cut", 1, [], []),
        ("missing-disk", 2, ["copy", "copy", "empty"], []),
        ("old-image", 3 * (nodes == 1), ["restore", "accept"], []),
        ("preview", 3, [], REPETITIONS + CONCURRENT),
        ("ledger", 4 * has_ledger, ["none", "power-cut", "stall"], []),
    ]
    [(operation, _, arguments, twists)] = generator.choices(choices, [weight for _, weight, _, _ in choices])
    if arguments:
        operation += f":{generator.choice(arguments)}"
    if twists and generator.random() < 0.45:
        operation += "+" + generator.choice(twists).replace("interrupt", f"interrupt{generator.randint(1, 5)}")
    return operation


def report(error, seed, done, operator):
    for command in servers.history[-12:]:
        command.send(signal.SIGKILL)
        print(f"$ {command.line}\n{command.output}[exit code {command.process.poll()}]")
    for line in ("vagga --on shop _ps", "vagga --on shop _backups", "verwalter status"):
        command = servers.Command(f"timeout 30 {line}")
        command.wait()
        print(f"$ {line}\n{command.output}")
    for node in operator.nodes:
        for path in (servers.CLUSTER / node).glob("log/verwalter.log"):
            print("\n".join(f"{node}: {line[:300]}" for line in path.read_text(errors="replace").splitlines()[-15:]))
    print(f'\nseed: {seed}\nreplay: OPERATIONS="{" ".join(done)}" bats/run --only "given operations" bats/applications/year.bats')
    print(f"broken rule: {error}" if isinstance(error, Violation) else f"error in the test: {error!r}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int)
    parser.add_argument("--count", type=int, default=30)
    parser.add_argument("--ledger", action="store_true", help="also draw the slow operations with PostgreSQL")
    parser.add_argument("operations", nargs="*")
    arguments = parser.parse_args()
    operator, generator, done, started_at = Operator(), random.Random(arguments.seed), [], time.monotonic()
    try:
        operator.begin()
        for operation in arguments.operations or (draw(generator, operator, arguments.ledger) for _ in range(arguments.count)):
            done.append(operation)
            print(f"{time.monotonic() - started_at:4.0f} s  {len(done):2}. {operation}")
            operator.perform(operation)
        operator.observer.reread_backups()
    except Exception as error:
        report(error, arguments.seed, done, operator)
        if isinstance(error, Violation):
            sys.exit(1)
        raise
    print(f"{time.monotonic() - started_at:4.0f} s  {len(done)} operations passed, and {len(operator.model.backups)} backups are left")


main()
