"""Generates a case, which is a project with a sequence of operations, from a seed."""

import copy
import json
import random
import re
from dataclasses import dataclass, replace
from typing import Any

from . import schema, vocabulary
from .vocabulary import lookup

Document = dict[str, Any]
SERVICE_PREFIX = "services.*."
FIRST_PORT = 20000
VARIANT_COUNT = 3
# Every seventh seed adds the next key of the schema.
RARE_KEY_PERIOD = 7
# The probability of each way to write a project. spelling.py describes them.
STYLES = {"short": 0.7, "flow": 0.6, "quotes": 0.5, "comments": 0.3, "tight comments": 0.05, "defaults": 0.2, "anchors": 0.3}
STYLES |= {"override": 0.2, "extends": 0.15, "include": 0.1}
TYPING_ERRORS = ("misspelled key", "colon in item", "nested list", "scalar", "list", "mapping", "repeated item", "word", "null")


@dataclass(frozen=True)
class Step:
    """`operation` is up, edit, release, restart or crash. An edit replaces `key` with `value`, and a crash exits with `value`."""

    operation: str
    service: str = ""
    key: str = ""
    value: Any = None

    def __str__(self) -> str:
        details = {"edit": f"{self.key}: {json.dumps(self.value)}", "crash": f"with exit code {self.value}"}
        return f"{self.operation} {self.service} {details.get(self.operation, '')}".strip()


@dataclass(frozen=True)
class TypingError:
    service: str
    key: str
    kind: str


@dataclass(frozen=True)
class Case:
    """`document` lacks everything that `complete` adds, so it stays valid when a part is removed."""

    seed: int
    document: Document
    steps: tuple[Step, ...]
    styles: frozenset[str]
    typing_error: TypingError | None

    def __hash__(self) -> int:
        return self.seed


def values_of(path: str) -> list[Any]:
    return lookup(vocabulary.VALUES, path) or schema.implied_values(path)


def is_chosen(path: str) -> bool:
    if any(re.match(re.escape(skipped) + r"($|[.\[])", path) for skipped in vocabulary.SKIPPED):
        return False
    for prefix, keys in vocabulary.REPEATED_KEYS.items():
        if path.startswith(prefix) and not path.removeprefix(prefix).startswith(keys):
            return False
    return schema.is_leaf(path)


LEAVES = [path for path in schema.KEYS if is_chosen(path)]
random.Random(0).shuffle(LEAVES)


def vocabulary_problems() -> list[str]:
    common = " ".join(vocabulary.TOPICS.values()).split() + vocabulary.OCCASIONAL
    problems = [f"the schema has no key {path}" for path in common if schema.KEYS and SERVICE_PREFIX + path not in schema.KEYS]
    problems += [f"vocabulary.py has no value for {path}" for path in common if not lookup(vocabulary.VALUES, SERVICE_PREFIX + path)]
    return problems + [f"vocabulary.py has no value for {path}" for path in LEAVES if not values_of(path)]


def map_strings(value: Any, replacements: dict[str, str]) -> Any:
    if isinstance(value, dict):
        return {map_strings(key, replacements): map_strings(item, replacements) for key, item in value.items()}
    if isinstance(value, list):
        return [map_strings(item, replacements) for item in value]
    if isinstance(value, str):
        return type(value)(re.sub(r"<\w+>", lambda match: replacements.get(match[0], match[0]), value))
    return value


def merge(target: Document, addition: Document) -> None:
    for key, value in addition.items():
        old = target.get(key)
        if isinstance(old, dict) and isinstance(value, dict):
            merge(old, value)
        elif isinstance(old, list) and isinstance(value, list) and key not in vocabulary.REPLACED_KEYS:
            old.extend(item for item in value if item not in old)
        elif value is not None or not isinstance(old, dict):
            target[key] = copy.deepcopy(value)


def fragment(rng: random.Random, path: str) -> Document:
    """Returns a document with a value at `path`, and with the required options around it."""
    value = rng.choice(values_of(path))
    while path:
        parent, _, key = path.rpartition(".")
        if key == "*":
            key = "<self>" if parent == "services" else rng.choice(lookup(vocabulary.NAMES, path))
        elif key.endswith("[]"):
            key = key.removesuffix("[]")
            value = [value]
        base = lookup(vocabulary.MOUNT_BASES, path) or lookup(vocabulary.BASES, parent) or {}
        value = {**base, key: value}
        path = parent
    return dict(value)


def add_key(rng: random.Random, document: Document, service: str, path: str) -> None:
    names = list(document["services"])
    index = names.index(service)
    addition = fragment(rng, path)
    if section_use := vocabulary.USES.get(section := path.partition(".")[0]):
        addition["services"] = {"<self>": {section: section_use}}
    if index == 0 and "<peer>" in json.dumps(addition):
        return
    replacements = {f"<{digit}>": str(FIRST_PORT + 10 * index + digit) for digit in range(10)}
    replacements |= {"<self>": service, "<peer>": rng.choice(names[:index] or names)}
    merge(document, map_strings(addition, replacements))


def common_key(rng: random.Random, topic: str) -> str:
    return SERVICE_PREFIX + rng.choice(vocabulary.TOPICS[topic].split())


def generate_step(rng: random.Random, document: Document, operation: str) -> Step:
    service = rng.choice(list(document["services"]))
    if operation == "release":
        return Step(operation)
    if operation == "restart":
        return Step(operation, service)
    if operation == "crash":
        with_policy = [name for name, settings in document["services"].items() if "restart" in settings]
        return Step(operation, rng.choice(with_policy or [service]), value=rng.choice([0, 3, 3]))
    edited = copy.deepcopy(document)
    add_key(rng, edited, service, common_key(rng, rng.choice(list(vocabulary.TOPICS))))
    old = document["services"][service]
    for key, value in edited["services"][service].items():
        if old.get(key) != value:
            return Step(operation, service, key, value)
    return Step(operation, service, rng.choice(list(old) or ["user"]))


def generate(seed: int) -> Case:
    rng = random.Random(seed)
    names = rng.choice(vocabulary.SERVICE_NAMES)
    document: Document = {"services": {name: {} for name in names}}
    if rng.random() < 0.5:
        document["services"][names[-1]]["ports"] = [f"{FIRST_PORT + 10 * (len(names) - 1)}:80"]
    # Keys interact mostly within a topic, so each project has many keys of one.
    topics = [*vocabulary.TOPICS] * 2 + [rng.choice(list(vocabulary.TOPICS))] * 4
    for name in names:
        for topic in topics:
            add_key(rng, document, name, common_key(rng, topic))
    if rng.random() < 0.5:
        add_key(rng, document, names[-1], SERVICE_PREFIX + rng.choice(vocabulary.OCCASIONAL))
    if LEAVES and seed % RARE_KEY_PERIOD == 0:
        add_key(random.Random(f"rare {seed}"), document, names[-1], LEAVES[seed // RARE_KEY_PERIOD % len(LEAVES)])
    operations = rng.sample(["edit", "release", "restart", "crash"], rng.choice([0, 1, 1, 2, 3]))
    steps = (Step("up"), *(generate_step(rng, document, operation) for operation in operations))
    styles = frozenset(style for style, probability in STYLES.items() if rng.random() < probability)
    return Case(seed, document, steps, styles, generate_typing_error(rng, document) if rng.random() < 0.1 else None)


def generate_typing_error(rng: random.Random, document: Document) -> TypingError:
    service = rng.choice(list(document["services"]))
    return TypingError(service, rng.choice(["environment", *document["services"][service]]), rng.choice(TYPING_ERRORS))


def mistyped_variants(case: Case) -> list[Case]:
    """Returns the project with further typing errors, which cost little because they are only validated."""
    rng = random.Random(f"variants {case.seed}")
    return [replace(case, steps=case.steps[:1], typing_error=generate_typing_error(rng, case.document)) for _ in range(VARIANT_COUNT)]


def release_at(case: Case, index: int) -> int:
    return 1 + any(step.operation == "release" for step in case.steps[: index + 1])


def document_at(case: Case, index: int) -> Document:
    """Returns the whole project after the step `index`."""
    document = copy.deepcopy(case.document)
    for step in case.steps[: index + 1]:
        if step.operation == "edit":
            document["services"][step.service].pop(step.key, None)
            if step.value is not None:
                document["services"][step.service][step.key] = copy.deepcopy(step.value)
    complete(document, release_at(case, index))
    return document


def has_replicas(service: Document) -> bool:
    return "scale" in service or "replicas" in service.get("deploy", {})


def complete(document: Document, release: int) -> None:
    """Adds the images, the identities of the probes, and everything that a key refers to."""
    services = document["services"]
    if any("migrate" in service.get("depends_on", {}) for service in services.values()):
        services["migrate"] = copy.deepcopy(vocabulary.MIGRATION)
    for name, service in services.items():
        image = service.pop("image", "plain")
        if "build" not in service:
            service["image"] = f"{image}{release}"
        # Compose cannot copy a file into a read-only container.
        if re.search('"(inline|from_variable)"', json.dumps(service)):
            service.pop("read_only", None)
        # Replicas cannot share a host port or a container name.
        if has_replicas(service):
            service.pop("ports", None)
            service.pop("container_name", None)
        service.setdefault("environment", {})["PROBE"] = f"slot00/{name}"
        for dependency, options in service.get("depends_on", {}).items():
            if dependency in services and options.get("condition") == "service_healthy":
                services[dependency].setdefault("healthcheck", dict(vocabulary.HEALTH_CHECK))
    text = json.dumps(services)
    for section, definitions in vocabulary.DEFINITIONS.items():
        for name, definition in definitions.items():
            if re.search(f'"{name}[":]', text):
                options = document.setdefault(section, {}).get(name) or {}
                has_source = options.keys() & {"file", "environment", "content", "external"}
                document[section][name] = options if has_source else ((definition or {}) | options or None)
