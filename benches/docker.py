"""docker.py WORK IMAGE MODE SOURCE_FILES: the measurements of benches/docker, beside its private Docker daemon."""

import json
import os
import shlex
import shutil
import statistics
import subprocess
import sys
from pathlib import Path

WORK, IMAGE, SOURCE_FILES = Path(sys.argv[1]), sys.argv[2], int(sys.argv[4])
SCENARIO, _, MODE = sys.argv[3].rpartition("-")
PROJECTS = {tool: WORK / "docker" / tool for tool in ("vagga", "docker")}
DATA = {"vagga": WORK / "docker/vagga-data", "docker": Path(os.environ["DOCKER_DATA_ROOT"])}
BUILD = {"vagga": "vagga _build web", "docker": "docker compose build web"}
ONE_OFF = {"vagga": "vagga _run --service -T web", "docker": "docker compose run --rm -T web"}
COMPOSE = {"vagga": "vagga", "docker": "docker compose"}
# gunicorn listens only inside its container.
AWAIT_PAGE = """
import http.client, time
for _ in range(3000):
    try:
        connection = http.client.HTTPConnection("127.0.0.1", 8000)
        connection.request("GET", "/")
        raise SystemExit(connection.getresponse().status != 200)
    except ConnectionError:
        time.sleep(0.02)
raise SystemExit("Django does not respond")
"""
# Each command starts from the state that its predecessor leaves.
COMMANDS = ("config", "build", "up -d", "ps", "logs", "exec -T web true", "restart", "stop", "start", "down")
RUNS = 5
Sample = dict[str, float]


def run(tool: str, command: str) -> float:
    """Runs a shell command in the tool's project. Returns its duration in seconds, without the change of user."""
    variables = [f"XDG_DATA_HOME={DATA['vagga']}", "VAGGA_SETTINGS=image-registry: '127.0.0.1:5999'"]
    as_user = [str(WORK / "bats/as"), MODE, "env", *variables] if tool == "vagga" else []
    script = f'start=$EPOCHREALTIME; {{ {command}; }} >&2 && echo "[$start, $EPOCHREALTIME]"'
    os.sync()
    result = subprocess.run([*as_user, "bash", "-c", script], cwd=PROJECTS[tool], input="", capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"{command} failed:\n{result.stderr}")
    start, end = json.loads(result.stdout)
    return float(end - start)


def alternate(commands: dict[str, str]) -> Sample:
    return {tool: run(tool, command) for tool, command in commands.items()}


def report(title: str, samples: list[Sample], unit: str = "s") -> None:
    vagga, docker = (statistics.median(sample[tool] for sample in samples) for tool in PROJECTS)
    ratio = vagga / docker if docker > 0 else float("inf")
    print(f"  {title:<42} {len(samples):4} {vagga:8.3f} {unit:<2} {docker:8.3f} {unit:<2} {ratio:6.2f}", flush=True)


def megabytes(*paths: Path) -> float:
    """Counts a file with several hard links once."""
    return int(subprocess.check_output(["du", "-csxB1", *paths]).split()[-2]) / 1e6


def disk_megabytes(tool: str) -> float:
    worktrees = WORK.glob(f"docker/{tool}-tree*/.vagga")
    return megabytes(DATA[tool], *worktrees)


def create_projects() -> None:
    for project in PROJECTS.values():
        shutil.copytree(WORK / "docker/project", project)
        for number in range(SOURCE_FILES):
            path = project / f"app{number // 20}/module{number % 20}.py"
            path.parent.mkdir(exist_ok=True)
            path.write_text(f"VALUE = {number}\n" * 200)
    DATA["vagga"].mkdir()
    if MODE != "root":
        subprocess.run(["chown", "-R", "23456:23456", PROJECTS["vagga"], DATA["vagga"]], check=True)
    run("vagga", "vagga _import")


def rebuild(revision: int) -> Sample:
    for project in PROJECTS.values():
        (project / "app0/module0.py").write_text(f"REVISION = {revision}\n")
    return alternate(BUILD)


def measure_commands() -> None:
    samples: dict[str, list[Sample]] = {command: [] for command in COMMANDS}
    for _ in range(RUNS):
        alternate({tool: f"{compose} up --wait" for tool, compose in COMPOSE.items()})
        for command in COMMANDS:
            samples[command].append(alternate({tool: f"{compose} {command}" for tool, compose in COMPOSE.items()}))
    for command in COMMANDS:
        report(f"command: {command}", samples[command])


def measure_uv_project() -> None:
    report("uv: cold build, with the pull", [alternate(BUILD)])
    samples = [rebuild(number + 1) for number in range(RUNS)]
    report("uv: first rebuild after a one-line edit", samples[:1])
    report("uv: rebuild after a one-line edit", samples)
    check = f".venv/bin/python -c 'import django, app0.module0 as edited; assert edited.REVISION == {RUNS}'"
    alternate({tool: f"{command} {check}" for tool, command in ONE_OFF.items()})


def measure_compose_project() -> None:
    report("cold build of two stages, with the pull", [alternate(BUILD)])
    for first in (1, RUNS + 1):
        before = {tool: disk_megabytes(tool) for tool in DATA}
        samples = [rebuild(first + number) for number in range(RUNS)]
        if first == 1:
            report("first rebuild after one changed file", samples[:1])
        numbers = f"rebuilds {first} to {first + RUNS - 1}"
        report(numbers, samples)
        report(f"disk added by {numbers}", [{tool: disk_megabytes(tool) - before[tool] for tool in DATA}], "MB")
    alternate({"vagga": "vagga up --wait", "docker": "docker compose up --wait"})
    # This command also fails the benchmark if an image lacks the last change.
    check = {tool: f"{command} grep -qx 'REVISION = {2 * RUNS}' app0/module0.py" for tool, command in ONE_OFF.items()}
    report("one-off command", [alternate(check) for _ in range(RUNS)])
    measure_commands()
    entries = sum(len(dirs) + len(files) for _, dirs, files in os.walk(PROJECTS["vagga"] / ".vagga/web"))
    print(f"  The image has {entries} entries.")


def measure_worktrees() -> None:
    for project in PROJECTS.values():
        for name in (".gitignore", ".dockerignore"):
            (project / name).write_text(".git\n.vagga\n")
    commit = "git init -q && git add . && git -c user.name=bench -c user.email=bench@example.com commit -qm 'Add the shop'"
    serve = {tool: f"{compose} up --wait && {compose} exec -T web python3 -c {shlex.quote(AWAIT_PAGE)}" for tool, compose in COMPOSE.items()}
    alternate({tool: f"{commit} && {serve[tool]}" for tool in PROJECTS})
    times, sizes = [], []
    for number in range(RUNS):
        before = {tool: disk_megabytes(tool) for tool in DATA}
        trees = {tool: f"../{tool}-tree{number}" for tool in PROJECTS}
        times.append(alternate({tool: f"git worktree add -q {tree} && cd {tree} && {serve[tool]}" for tool, tree in trees.items()}))
        alternate({tool: f"cd {tree} && {COMPOSE[tool]} down -v" for tool, tree in trees.items()})
        sizes.append({tool: disk_megabytes(tool) - before[tool] for tool in DATA})
    alternate({tool: f"{compose} down -v" for tool, compose in COMPOSE.items()})
    report("from a new worktree to a served page", times)
    report("disk added by a worktree", sizes, "MB")
    image = megabytes((PROJECTS["vagga"] / ".vagga/web").resolve())
    share = statistics.median(size["vagga"] for size in sizes) / image
    print(f"  The image has {image:.0f} MB, and a worktree adds {share:.2f} of it (targets: 0.10, and 0.5 of Docker's time).")


def main() -> None:
    # The registry and the services exit with the PID namespace.
    subprocess.Popen([sys.executable, Path(__file__).parent / "../bats/compose/registry.py", IMAGE], stderr=subprocess.DEVNULL)
    create_projects()
    run("docker", "curl -fsS --retry 6 --retry-connrefused 'http://127.0.0.1:5999/v2/'")
    print(f"  {'':<42} runs {'vagga':>8} {'Docker':>11} {'ratio':>9}")
    if SCENARIO == "uv":
        measure_uv_project()
    elif SCENARIO == "minimal":
        measure_commands()
    elif SCENARIO == "worktree":
        measure_worktrees()
    else:
        measure_compose_project()


main()
