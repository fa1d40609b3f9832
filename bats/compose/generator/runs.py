"""Plays the steps of a case with one tool, and compares our results with those of Docker Compose."""

import dataclasses
import hashlib
import json
import os
import re
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field
from pathlib import Path

from .cases import Case, Document, Step, document_at
from .differences import Difference, unnamed_differences, without_named
from .observation import TIMEOUT_SCALE, Field, Observation, Probe, leave_files, observe_service, ready_probes
from .spelling import SYNTAX_STYLES, files_at, fingerprint
from .tools import Development, Docker, Result, Slots, Tool

# A crash is repeated if the restart policy has a limit. The vocabulary's limits are lower than this number.
MAX_CRASHES = 3
# The time in which instances, names and ports must reach their final state after a command has returned.
SETTLE_SECONDS = 10 * TIMEOUT_SCALE
PROBE_STARTUP_SECONDS = 0.25
# These aspects can still change after a command has returned.
SETTLING_ASPECTS = ("instances", "replaced", "name", "local port", "public port", "logs")
# After a difference in these aspects, the later steps would start from different states.
LIFECYCLE_ASPECTS = ("instances", "replaced", "restarts")


def poll(seconds: float, max_interval: float = 1) -> Iterator[None]:
    """Yields at once, and then at growing intervals until the timeout."""
    deadline = time.monotonic() + seconds
    interval = 0.15
    yield
    while time.monotonic() < deadline:
        time.sleep(interval)
        interval = min(interval * 2, max_interval)
        yield


class Run:
    def __init__(self, tool: Tool, case: Case) -> None:
        self.tool = tool
        self.case = case
        self.probes: dict[int, Probe] = {}
        self.previous: list[Probe] = []
        self.events: Observation = {}
        self.document: Document = {}

    def instances(self, service: str | None = None) -> list[Probe]:
        for pid, name in ready_probes(self.tool.slot).items():
            if pid not in self.probes:
                try:
                    self.probes[pid] = Probe(pid, name)
                except OSError:
                    continue
        return [probe for probe in self.probes.values() if service in (None, probe.service) and not probe.has_exited()]

    def live_services(self) -> list[str]:
        return sorted(probe.service for probe in self.instances())

    def wait_for_docker(self) -> None:
        """Waits until each running container has a listening probe."""
        assert isinstance(self.tool, Docker)
        time.sleep(PROBE_STARTUP_SECONDS)
        if not any(self.tool.live_services() == self.live_services() for _ in poll(60 * TIMEOUT_SCALE)):
            raise OSError("a container has no probe")

    def perform(self, index: int, expected: Observation | None = None) -> Result:
        step = self.case.steps[index]
        self.previous = self.instances()
        for probe in self.previous:
            leave_files(probe, index)
        self.events = {}
        self.document = document_at(self.case, index)
        if step.operation == "crash":
            self.crash(step, expected or {})
            return Result([], 0, "")
        if step.operation == "restart":
            return self.tool.command("restart", step.service)
        self.tool.write(files_at(self.case, index))
        return self.tool.up(self.document)

    def crash(self, step: Step, expected: Observation) -> None:
        restarts = Field(step.service, "restarts", f"after exit code {step.value}")
        count = 0
        has_limit = re.search("on-failure:|max_attempts", json.dumps(self.document["services"][step.service]))
        while count < (MAX_CRASHES if has_limit else 1) and (victims := self.instances(step.service)):
            for probe in victims:
                probe.send(f"exit {step.value}")
                probe.has_exited(30)
            if isinstance(self.tool, Docker):
                self.wait_for_docker()
            else:
                # Only the absence of a restart takes the whole timeout.
                seconds = 30 * TIMEOUT_SCALE if count < int(expected.get(restarts, 0)) else self.tool.restart_seconds
                any(len(self.instances(step.service)) == len(victims) for _ in poll(seconds))
            count += bool(self.instances(step.service))
        self.events[restarts] = str(count)

    def observe(self, step: Step) -> Observation:
        instances = self.instances()
        first = {probe.service: probe for probe in reversed(instances)}
        observation = self.tool.observe_ports(self.document)
        for probe in self.previous:
            if probe.has_exited() and step.operation != "crash" and Field(probe.service, "signal") not in self.events:
                self.events[Field(probe.service, "signal")] = probe.stop_signal()
        for name, count in Counter(probe.service for probe in instances).items():
            observation[Field(name, "instances")] = str(count)
            observation[Field(name, "replaced", f"by {step.operation}")] = str(first[name] not in self.previous)
            observation |= observe_service(first[name], self.document, self.tool.slot, self.tool.project_name())
            service = self.document["services"].get(name, {})
            for other, options in service.get("depends_on", {}).items():
                is_new = other in first and first[name] not in self.previous and step.operation in ("up", "edit", "release")
                if is_new and options.get("condition") == "service_healthy":
                    observation[Field(name, "waited for health", f"in {step.operation}")] = str(first[name].started > first[other].ready)
            if step.operation == "up" and service.get("logging", {}).get("driver") == "none":
                observation[Field(name, "logs")] = str("output of the probe" in self.tool.command("logs", name).stdout)
        return observation | self.events

    def close(self) -> None:
        self.tool.remove_services()
        for probe in self.probes.values():
            probe.descriptors.close()


class Oracle:
    """Returns the results of Docker Compose. A cache entry depends on the project, on Compose and on the code that observes."""

    def __init__(self, cache: Path, slots: Slots) -> None:
        self.cache = cache
        self.slots = slots
        self.subnet_lock = threading.Lock()
        self.run_count = 0
        sources = (Path(__file__).with_name(name).read_bytes() for name in ("probe.c", "images.py", "observation.py"))
        compose_version = subprocess.check_output([os.environ["COMPOSE_PLUGIN"], "version"])
        self.version = hashlib.sha256(b"".join(sources) + compose_version).hexdigest()
        cache.mkdir(parents=True, exist_ok=True)

    def cached(self, key: object, compute: Callable[[Docker], str]) -> str:
        text = json.dumps([self.version, key])
        path = self.cache / hashlib.sha256(text.encode()).hexdigest()
        if path.exists():
            return path.read_text()
        with self.slots.tool(Docker) as docker:
            result = compute(docker).replace(docker.slot, "slot00")
        # A timeout can depend on the load of the host.
        if timeout := re.search("error: timed out|a container has no probe|the probe of [\\w. ]+", result):
            raise RuntimeError(f"under Docker, {timeout[0]}")
        partial = path.with_suffix(f".{threading.get_native_id()}")
        partial.write_text(result)
        partial.rename(path)
        return result

    def refusal(self, case: Case) -> str:
        """Returns the error of `docker compose config`, or an empty string."""
        files = files_at(case, 0)

        def validate(docker: Docker) -> str:
            docker.write(files)
            result = docker.command("config", "--quiet")
            return result.stdout.strip().replace(f"{docker.directory}/", "") if result.returncode else ""

        return self.cached(files, validate)

    def observations(self, case: Case) -> tuple[list[Observation], str]:
        """Returns an observation for each step before the first that fails, and the error of that step."""
        # All slots share the subnet that a project can choose.
        with self.subnet_lock if "10.29.0." in json.dumps(case.document) else nullcontext():
            steps, error = json.loads(self.cached(fingerprint(case), lambda docker: self.play(docker, case)))
        return [{Field(*name): value for name, value in step} for step in steps], error

    def play(self, docker: Docker, case: Case) -> str:
        self.run_count += 1
        run = Run(docker, case)
        steps = []
        error = ""
        try:
            for index, step in enumerate(case.steps):
                if (result := run.perform(index)).returncode != 0:
                    error = result.stdout.strip().splitlines()[-1]
                    break
                run.wait_for_docker()
                steps.append(list(run.observe(step).items()))
        except OSError as failure:
            error = str(failure)
        finally:
            run.close()
        return json.dumps([steps, error])


@dataclass
class Outcome:
    """`verdict` is ran, ran after opening ports, stopped, invalid (Compose refuses it), unverified (Compose cannot run it here) or broken."""

    verdict: str
    reason: str = ""
    differences: list[Difference] = field(default_factory=list)


def summarize(output: str) -> str:
    lines = output.strip().splitlines()
    start = next((number for number, line in enumerate(lines) if re.search("(?i)error|problem|cannot", line)), max(len(lines) - 3, 0))
    return " ".join(" ".join(lines[start:]).split())[:400]


def invalid_outcome(run: Run, refusal: str, result: Result) -> Outcome:
    error = run.case.typing_error
    validation = Field("", "validation", error.kind if error else "")
    return Outcome("invalid", refusal, [Difference(run.tool.name, 0, validation, refusal, "exit code 0")] if result.returncode == 0 else [])


def is_too_new(case: Case, refusal: str) -> bool:
    """Without a typing error, a project follows the schema, which can be newer than Compose."""
    return not case.typing_error and "additional propert" in refusal


class Comparer:
    def __init__(self, cache: Path) -> None:
        self.slots = Slots()
        self.oracle = Oracle(cache, self.slots)

    def can_read(self, case: Case) -> bool:
        with self.slots.tool(Development) as tool:
            tool.write(files_at(case, 0))
            return tool.command("config", "--quiet").returncode == 0

    def is_misread(self, case: Case) -> bool:
        """Returns whether only Compose's parser refuses the typing error. Ours is asked first, because it is faster."""
        return self.can_read(case) and bool(self.oracle.refusal(case)) and not self.oracle.refusal(dataclasses.replace(case, typing_error=None))

    def compare(self, kind: type[Development], case: Case) -> Outcome:
        try:
            return self.run_case(kind, case)
        except (OSError, RuntimeError) as error:
            # The other cases of a long run continue, and the run fails at its end.
            return Outcome("broken", "", [Difference(kind.name, 0, Field("", "test error"), None, str(error))])

    def run_case(self, kind: type[Development], case: Case) -> Outcome:
        if case.typing_error and not self.can_read(case) and (refusal := self.oracle.refusal(case)):
            return Outcome("invalid", refusal)
        with self.slots.tool(kind) as tool:
            run = Run(tool, case)
            try:
                result = run.perform(0)
                if not tool.is_stop(result):
                    return self.follow(run, result)
            finally:
                run.close()
        if refusal := self.oracle.refusal(case):
            return Outcome("unverified" if is_too_new(case, refusal) else "invalid", refusal)
        outcome = Outcome("stopped", summarize(result.stdout))
        if kind is Development and not self.can_read(case) and self.can_read(dataclasses.replace(case, styles=case.styles - SYNTAX_STYLES)):
            subject = re.sub(r"^.*?:\d+:\d+: ", "", outcome.reason)[:40]
            outcome.differences.append(Difference(kind.name, 0, Field("", "syntax", subject), "valid", outcome.reason))
        return outcome

    def follow(self, run: Run, result: Result) -> Outcome:
        """Compares each step of a run whose first step has returned `result`."""
        observations, error = self.oracle.observations(run.case)
        if not observations:
            if refusal := self.oracle.refusal(run.case):
                return Outcome("unverified", refusal) if is_too_new(run.case, refusal) else invalid_outcome(run, refusal, result)
            # Docker's daemon refuses some values that `config` accepts. It can also lack a feature, whatever the spelling.
            if run.case.typing_error and self.oracle.observations(dataclasses.replace(run.case, typing_error=None))[0]:
                return invalid_outcome(run, error, result)
            return Outcome("unverified", error)
        outcome = Outcome("ran after opening ports" if run.tool.has_opened_ports else "ran", error)
        for index, expected in enumerate(observations):
            if index > 0:
                result = run.perform(index, expected)
            if run.tool.is_stop(result):
                outcome.reason = summarize(result.stdout)
                break
            if result.returncode != 0:
                command = Field("", "exit code", f"{result.returncode} in {run.case.steps[index].operation}")
                failure = Difference(run.tool.name, index, command, "success", " ".join(result.stdout.split())[-1000:])
                outcome.differences += without_named([failure], run.case, index, expected)
                break
            actual, differences = self.settle(run, index, expected)
            known = {difference.field for difference in outcome.differences}
            outcome.differences += [difference for difference in differences if difference.field not in known]
            diverging = LIFECYCLE_ASPECTS + ("content",) * (run.case.steps[index].operation == "edit")
            if any(name.aspect in diverging and actual.get(name) != expected.get(name) for name in actual | expected):
                break
        return outcome

    def settle(self, run: Run, index: int, expected: Observation) -> tuple[Observation, list[Difference]]:
        services = {name.service for name in expected if name.aspect == "instances"}
        any(services <= set(run.live_services()) for _ in poll(30 * TIMEOUT_SCALE))
        actual: Observation = {}
        differences = [Difference(run.tool.name, index, Field("", "test error"), None, "the instances exit during each observation")]
        for _ in poll(SETTLE_SECONDS, SETTLE_SECONDS / 2):
            try:
                actual = run.observe(run.case.steps[index])
            except OSError:
                # An old instance has exited during the observation.
                continue
            differences = unnamed_differences(run.tool.name, run.case, index, expected, actual)
            if not any(difference.field.aspect in SETTLING_ASPECTS for difference in differences):
                break
        return actual, differences
