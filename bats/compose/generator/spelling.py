"""Writes the files of a case in its styles. Docker Compose decides what they mean, so a style need not preserve the meaning.

Each choice depends only on the seed and on its place. Removing one key thus leaves the spelling of the others alone.
"""

import functools
import hashlib
import json
import re
import shlex
import zlib
from typing import Any

from . import vocabulary
from .cases import Case, Document, TypingError, document_at, release_at
from .vocabulary import Unquoted

# These styles change only the YAML syntax.
SYNTAX_STYLES = frozenset({"flow", "quotes", "comments", "tight comments"})
PAIR_KEYS = ("environment", "labels", "annotations", "sysctls", "args", "extra_hosts")
STRING_OR_LIST_KEYS = ("dns", "dns_search", "tmpfs", "env_file", "label_file")
PLAIN_SCALAR = re.compile(r"-|(?!(true|false|null|yes|no|on|off)$)-{0,2}[a-z/.][\w/.=@-]*(:[\w/.-]+)*", re.IGNORECASE | re.ASCII)


class Anchored(dict[str, Any]):
    """A mapping that gets its key as an anchor."""


class Speller:
    def __init__(self, case: Case) -> None:
        self.case = case

    def uses(self, style: str, place: str, percent: int = 50) -> bool:
        return style in self.case.styles and zlib.crc32(f"{self.case.seed} {style} {place}".encode()) % 100 < percent

    def respell(self, value: Any, place: str) -> Any:
        """Chooses between lists and mappings, short and long forms, and values and defaults of variables."""
        key = place.rpartition(".")[2]
        if self.uses("short", place, 70):
            value = short_form(key, value)
        if isinstance(value, dict):
            return {name: self.respell(item, f"{place}.{name}") for name, item in value.items()}
        if isinstance(value, list):
            return [self.respell(item, f"{place}.{item}[]") for item in value]
        if type(value) is str and re.fullmatch(r"[\w:/.-]+", value) and self.uses("defaults", place, 20):
            return f"${{MISSING:-{value}}}"
        return value

    def take(self, style: str, name: str, service: Document) -> Document:
        """Removes the keys that `style` moves out of the service."""
        keys = [key for key in service if key not in ("image", "build", "extends", "<<") and self.uses(style, f"{name}.{key}", 30)]
        return {key: service.pop(key) for key in keys}

    def distribute(self, document: Document) -> dict[str, Document]:
        """Moves keys into anchors and into other files."""
        files: dict[str, Document] = {}
        anchors = {}
        for name, service in document["services"].items():
            if overrides := self.take("override", name, service):
                files.setdefault("compose.override.yaml", {"services": {}})["services"][name] = overrides
            if inherited := self.take("extends", name, service):
                files.setdefault("base.yaml", {"services": {}})["services"][name] = inherited
                service["extends"] = {"file": "base.yaml", "service": name}
            if shared := self.take("anchors", name, service):
                anchor = "x-" + name.replace(".", "-")
                anchors[anchor] = Anchored(shared)
                service["<<"] = Unquoted(f"*{anchor}")
        if "migrate" in document["services"] and not anchors and not files and self.uses("include", "", 100):
            files["jobs.yaml"] = {"services": {"migrate": document["services"].pop("migrate")}, "volumes": {"data": document["volumes"].pop("data")}}
            document["include"] = ["jobs.yaml"]
        return {"compose.yaml": anchors | document} | files

    def inline(self, value: Any, place: str) -> str:
        if isinstance(value, dict):
            return "{" + ", ".join(f"{key}: {self.inline(item, f'{place}.{key}')}" for key, item in value.items()) + "}"
        if isinstance(value, list):
            return "[" + ", ".join(self.inline(item, f"{place}.{item}") for item in value) + "]"
        if isinstance(value, Unquoted):
            return value
        if isinstance(value, bool) and self.uses("quotes", place):
            return str(value)
        if isinstance(value, str) and PLAIN_SCALAR.fullmatch(value) and not self.uses("quotes", place, 30):
            return value if value != "-" or "flow" in self.case.styles else '"-"'
        if isinstance(value, str) and "\n" not in value and self.uses("quotes", f"{place} single"):
            return "'" + value.replace("'", "''") + "'"
        return json.dumps(value, ensure_ascii=False)

    def block(self, value: Any, place: str, indent: str) -> str:
        """Returns the text after a key's colon or an item's dash."""
        is_nested = isinstance(value, dict | list) and value
        if not is_nested or (len(indent) > 4 and self.uses("flow", place, 70)):
            text = self.inline(value, place) if value != "-" else '"-"'
            if text[-1] in "\"']}" and self.uses("tight comments", place, 20):
                text += "# note"
            elif self.uses("comments", place, 20):
                text += "  # note: it's [here]"
            return f" {text}\n"
        lines = " &" + place[1:] + "\n" if isinstance(value, Anchored) else "\n"
        if isinstance(value, dict):
            return lines + "".join(f"{indent}{key}:{self.block(item, f'{place}.{key}', indent + '  ')}" for key, item in value.items())
        items = (self.block(item, f"{place}.{item}", indent + "  ") for item in value)
        return lines + "".join(f"{indent}- {item.lstrip()}" for item in items)


def pair_list(pairs: Document) -> list[str]:
    return [name if value is None else f"{name}={value}" for name, value in pairs.items()]


def short_form(key: str, value: Any) -> Any:
    if isinstance(value, dict):
        if key in PAIR_KEYS:
            return pair_list(value)
        if key in ("networks", "depends_on") and all(options in (None, {"condition": "service_started"}) for options in value.values()):
            return list(value)
        if key == "build" and list(value) == ["context"]:
            return value["context"]
    if isinstance(value, list):
        if key in ("command", "entrypoint"):
            return shlex.join(value)
        if key in STRING_OR_LIST_KEYS and len(value) == 1 and isinstance(value[0], str):
            return value[0]
    return value


def mistype(services: Document, error: TypingError) -> None:
    service = services.get(error.service, {})
    if error.key not in service:
        return
    value = service.pop(error.key)
    items = pair_list(value) if isinstance(value, dict) else value if isinstance(value, list) else [value]
    first = items[0] if items else "word"
    name, _, rest = str(first).replace("=", ":", 1).partition(":")
    mistakes = {
        "colon in item": [*items, {re.sub(r"[^\w/.]", "", name) or "word": rest}],
        "nested list": [*items, [first]],
        "scalar": first,
        "list": items,
        "mapping": {"word": first},
        "repeated item": [*items, first],
        "word": "word",
        "null": None,
    }
    if error.kind == "misspelled key":
        service[error.key[:-1]] = value
    else:
        service[error.key] = mistakes[error.kind]


def dockerfile(document: Document, release: int) -> str:
    builds = json.dumps([service.get("build") for service in document["services"].values()])
    run = "RUN echo $FLAVOR >/built"
    if "from_variable" in builds:
        run = "RUN --mount=type=secret,id=from_variable echo $FLAVOR $(cat /run/secrets/from_variable) >/built"
    return f"FROM plain{release} AS base\nARG FLAVOR=mild\n{run}\nFROM base\nENV STAGE=last\n"


@functools.lru_cache(256)
def files_at(case: Case, index: int) -> dict[str, str]:
    """Returns the project's files after the step `index`."""
    document = document_at(case, index)
    release = release_at(case, index)
    text = json.dumps(document)
    files = {path: content.replace("<release>", str(release)) for path, content in vocabulary.FILES.items() if re.search(mention(path), text)}
    if '"build"' in text or '"watch"' in text:
        files["app/Dockerfile"] = dockerfile(document, release)
    if variables := {name: value for name, value in vocabulary.DOT_ENV.items() if name in text}:
        files[".env"] = "".join(f"{line}\n" for line in pair_list(variables))
    speller = Speller(case)
    document["services"] = speller.respell(document["services"], "services")
    if case.typing_error:
        mistype(document["services"], case.typing_error)
    return {path: speller.block(content, "", "").lstrip() for path, content in speller.distribute(document).items()} | files


def mention(path: str) -> str:
    return r'"(\./)?' + re.escape(path.partition("/")[0])


def fingerprint(case: Case) -> str:
    steps = [(str(step), files_at(case, index)) for index, step in enumerate(case.steps)]
    return hashlib.sha256(json.dumps(steps).encode()).hexdigest()


def describe(case: Case) -> str:
    files = "".join(f"--- {path}\n{content}" for path, content in files_at(case, 0).items())
    return f"{files}--- steps: {'; '.join(map(str, case.steps))}\n"
