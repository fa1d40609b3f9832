"""`notes.py web` stores and lists notes. `notes.py worker` marks them as done."""

import os
import signal
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        with connect() as database:
            rows = database.execute("select text, state from notes").fetchall()
        self.send_response(200)
        self.end_headers()
        self.wfile.write("".join(f"{text} is {state}\n" for text, state in rows).encode())

    def do_POST(self):
        text = self.rfile.read(int(self.headers["Content-Length"])).decode()
        with connect() as database:
            database.execute("insert into notes (text) values (%s)", [text])
        self.do_GET()


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
if sys.argv[1] == "web":
    ThreadingHTTPServer(("", 8000), Handler).serve_forever()
with connect() as queue:
    while True:
        queue.execute("update notes set state = 'done' where state = 'new'")
        time.sleep(0.5)
