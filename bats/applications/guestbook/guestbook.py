"""A WSGI application whose releases can be broken in the ways that FAULT names.

A POST request stores its first clause and returns its body, as load.py expects. DATABASE_URL names an SQLite file or a
PostgreSQL server. Without it, nothing is stored.
"""

import os
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

VERSION = "one"
FAULT = ""
COLUMN = "text"
DATABASE_URL = os.environ.get("DATABASE_URL", "")
STARTED_AT = time.monotonic()


def query(statement: str) -> str:
    if DATABASE_URL.startswith("postgresql:"):
        return subprocess.check_output(["psql", DATABASE_URL, "-qAtc", statement], text=True)
    if not DATABASE_URL:
        return ""
    with closing(sqlite3.connect(DATABASE_URL, timeout=30)) as connection, connection:
        return "".join(f"{row[0]}\n" for row in connection.execute(statement))


def migrate(seconds: int) -> None:
    print("migrating the entries", flush=True)
    query("create table if not exists entries (text text)")
    if COLUMN != "text":
        query(f"alter table entries rename column text to {COLUMN}")
    time.sleep(seconds)


def home_page() -> tuple[int, str]:
    if FAULT == "broken-home" or Path("/data/provider-is-down").exists():
        return 500, "error"
    return {"broken-login": (302, "/login"), "login-required": (401, "log in")}.get(FAULT, (200, "home"))


def respond(method: str, path: str, body: str) -> tuple[int, str]:
    if FAULT == "hang":
        time.sleep(3600)
    if FAULT == "warm-up" and time.monotonic() < STARTED_AT + 15:
        return 502, "starting"
    if FAULT == "redirect-loop":
        return 302, path
    if FAULT.isdigit():
        return int(FAULT), "error"
    if method == "POST":
        query(f"insert into entries ({COLUMN}) values ('{body.partition(';')[0]}')")
        return 200, body
    if path == "/version":
        return 200, f"{VERSION}\n"
    if path == "/login":
        return 500, "error"
    entries = query(f"select {COLUMN} from entries")
    return (200, entries) if path == "/entries" else home_page()


def application(environ: dict[str, Any], start_response: Callable[[str, list[tuple[str, str]]], object]) -> Iterable[bytes]:
    status, text = respond(environ["REQUEST_METHOD"], environ["PATH_INFO"], environ["wsgi.input"].read().decode())
    location = [("Location", text)] if status == 302 else []
    start_response(f"{status} Status", [("Content-Length", str(len(text))), *location])
    return [text.encode()]


if __name__ == "__main__":
    migrate(int(sys.argv[1]) if len(sys.argv) > 1 else 0)
