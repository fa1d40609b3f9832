"""Stores the body of each POST in PostgreSQL. The worker marks the stored orders as shipped."""

import functools
import os
import signal
import sys
import time

import psycopg2

VERSION = "0"


@functools.cache
def database():
    connection = psycopg2.connect(os.environ["DATABASE_URL"])
    connection.autocommit = True
    cursor = connection.cursor()
    cursor.execute("select pg_advisory_xact_lock(1); create table if not exists orders (body text, is_shipped boolean default false)")
    return cursor


def application(environ, start_response):
    body = environ["wsgi.input"].read()
    if body:
        database().execute("insert into orders (body) values (%s)", [body.decode().partition(";")[0]])
    body = body or VERSION.encode() + b"\n"
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def work():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    while True:
        database().execute("update orders set is_shipped = true where not is_shipped")
        print(f"shipped {database().rowcount} orders")
        time.sleep(2)
