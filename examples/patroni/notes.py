"""A WSGI application that stores the body of a POST as a note. A GET lists the notes. Run this file to create the table."""

import os
import sys
import threading
from wsgiref.types import StartResponse, WSGIEnvironment

import psycopg  # type: ignore[import-not-found]  # Only the container has this package.

thread = threading.local()


def database() -> psycopg.Connection:
    """Returns this thread's connection. A failover closes it, and libpq then finds the new primary."""
    if not hasattr(thread, "connection") or thread.connection.closed:
        thread.connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
    return thread.connection


def respond(request: WSGIEnvironment) -> bytes:
    if request["PATH_INFO"] == "/health":
        return b"ok\n"
    if request["REQUEST_METHOD"] == "POST":
        database().execute("INSERT INTO notes (body) VALUES (%s)", [request["wsgi.input"].read().decode()])
        return b"saved\n"
    return "".join(f"{body}\n" for (body,) in database().execute("SELECT body FROM notes ORDER BY id")).encode()


def application(request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    try:
        status, body = "200 OK", respond(request)
    except psycopg.OperationalError as error:
        # The write is not repeated, because it may have been committed.
        print(error, file=sys.stderr)
        status, body = "503 Service Unavailable", b"the database is unavailable\n"
    start_response(status, [("Content-Type", "text/plain; charset=utf-8")])
    return [body]


if __name__ == "__main__":
    database().execute("CREATE TABLE IF NOT EXISTS notes (id bigserial PRIMARY KEY, body text NOT NULL)")
