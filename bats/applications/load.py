#!/usr/bin/env python3
"""load.py CA_FILE DOMAIN ADDRESS...

Sends 100 HTTPS requests per second, alternately GET $GET_PATH and POST $POST_PATH, to the addresses in turn. It never retries a
request, and a POST succeeds only if the response is its own body. It stops at SIGTERM, or after $MAX_SECONDS (600).

$REQUESTS_PER_SECOND changes the rate. The file $ACKNOWLEDGED receives the first clause of each successful POST.

The output has a line for each failure and for the first response of each version. The last line is `N requests, M failed`.
"""

import http.client
import os
import select
import signal
import socket
import ssl
import sys
import threading
import time

GET_PATH = os.environ.get("GET_PATH") or "/version"
POST_PATH = os.environ.get("POST_PATH") or "/cgi-bin/echo"
ACKNOWLEDGED = os.environ.get("ACKNOWLEDGED")
REQUESTS_PER_SECOND = int(os.environ.get("REQUESTS_PER_SECOND") or 100)
MAX_SECONDS = int(os.environ.get("MAX_SECONDS") or 600)
TIMEOUT_SECONDS = 15
CLIENTS = 12


class Client(threading.Thread):
    """Sends its share of the requests over one persistent connection, as a browser does."""

    def __init__(self, number: int, context: ssl.SSLContext, domain: str, address: str) -> None:
        super().__init__()
        self.number, self.context, self.domain, self.address = number, context, domain, address
        self.connection = http.client.HTTPConnection(domain)
        self.sent = self.failed = 0

    def connect_if_closed(self) -> None:
        if self.connection.sock and not select.select([self.connection.sock], [], [], 0)[0]:
            return
        self.connection.close()
        plain = socket.create_connection((self.address, 443), TIMEOUT_SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection.sock = self.context.wrap_socket(plain, server_hostname=self.domain)

    def send(self, body: bytes | None) -> None:
        self.connect_if_closed()
        self.connection.request("POST" if body else "GET", POST_PATH if body else GET_PATH, body)
        response = self.connection.getresponse()
        content = response.read()
        if response.status != 200 or not content or (body and content != body):
            raise http.client.HTTPException(f"status {response.status}, body {content[:80]!r}")
        if body and ACKNOWLEDGED:
            with open(ACKNOWLEDGED, "ab") as file:
                file.write(body.partition(b";")[0] + b"\n")
        if not body and content not in versions:
            versions.add(content)
            report(f"version {content.decode().strip()}")

    def run(self) -> None:
        interval = CLIENTS / REQUESTS_PER_SECOND
        due = time.monotonic() + self.number / REQUESTS_PER_SECOND
        while not stopping.wait(max(0, due - time.monotonic())):
            # A client that has fallen behind does not catch up in a burst.
            due = max(due + interval, time.monotonic())
            self.sent += 1
            body = f"client {self.number} request {self.sent};".encode() * 20 if self.sent % 2 else None
            sent_at = time.time()
            try:
                self.send(body)
            except (OSError, http.client.HTTPException) as error:
                self.failed += 1
                self.connection.close()
                report(f"{time.strftime('%T')} {'POST' if body else 'GET'} at {self.address} failed: {error!r}, sent at {sent_at:.0f}")


stopping = threading.Event()
versions: set[bytes] = set()


def report(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def main(ca_file: str, domain: str, addresses: list[str]) -> None:
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    context = ssl.create_default_context(cafile=ca_file)
    clients = [Client(number, context, domain, addresses[number % len(addresses)]) for number in range(CLIENTS)]
    for client in clients:
        client.start()
    stopping.wait(MAX_SECONDS)
    stopping.set()
    for client in clients:
        client.join()
    report(f"{sum(client.sent for client in clients)} requests, {sum(client.failed for client in clients)} failed")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3:])
