"""Lists the keys of Compose's schema as paths such as `services.*.ports[].target`. The list is empty if the schema is missing."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

SOURCE = Path(__file__).resolve().parents[3]
SCHEMA_PATH = os.environ.get("COMPOSE_SCHEMA")
SCHEMA = json.loads(Path(SCHEMA_PATH).read_text()) if SCHEMA_PATH else {}
SchemaNode = dict[str, Any]


def alternatives(node: SchemaNode) -> Iterator[SchemaNode]:
    yield node
    if "$ref" in node:
        yield from alternatives(SCHEMA["$defs"][node["$ref"].rpartition("/")[2]])
    for child in node.get("oneOf", []) + node.get("allOf", []):
        yield from alternatives(child)


def named_keys(node: SchemaNode, path: str) -> Iterator[tuple[str, SchemaNode]]:
    """Yields each key below `node` that the schema names. `*` stands for a name that the user chooses."""
    for form in alternatives(node):
        for key, child in form.get("properties", {}).items():
            child_path = f"{path}.{key}".lstrip(".")
            yield child_path, child
            yield from named_keys(child, child_path)
        for pattern, child in form.get("patternProperties", {}).items():
            if pattern != "^x-":
                yield from named_keys(child, f"{path}.*")
        if "items" in form:
            yield from named_keys(form["items"], f"{path}[]")


KEYS = dict(named_keys(SCHEMA, ""))


def is_leaf(path: str) -> bool:
    return next(named_keys(KEYS[path], path), None) is None


def implied_values(path: str) -> list[Any]:
    """Returns the values that the type of the key suggests. Strings and collections need a vocabulary."""
    forms = list(alternatives(KEYS[path]))
    for form in forms:
        if "enum" in form:
            return list(form["enum"])
    types = [form.get("type") for form in forms]
    types = [name for entry in types for name in (entry if isinstance(entry, list) else [entry])]
    if "boolean" in types:
        return [True, True, False]
    if "integer" in types or "number" in types:
        return [1, 2]
    return []
