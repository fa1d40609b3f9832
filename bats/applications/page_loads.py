"""page_loads.py CA_FILE STOP_FILE ADDRESS...

Loads /version and then that version's style sheets from each address in turn, until STOP_FILE exists. Prints each version, and
fails at the first missing style sheet.
"""

import http.client
import os
import socket
import ssl
import sys
import time

DOMAIN = "shop.example.com"


def connect(context, address):
    connection = http.client.HTTPConnection(DOMAIN)
    connection.sock = context.wrap_socket(socket.create_connection((address, 443), 20), server_hostname=DOMAIN)
    return connection


def fetch(connection, path):
    connection.request("GET", path)
    return connection.getresponse().read().decode().strip()


def main(ca_file, stop_file, *addresses):
    context = ssl.create_default_context(cafile=ca_file)
    connections = [connect(context, address) for address in addresses]
    while not os.path.exists(stop_file):
        for connection in connections:
            version = fetch(connection, "/version")
            for path in f"/{version}.css", f"/app/{version}.css":
                if (content := fetch(connection, path)) != version:
                    sys.exit(f"{path}: {content}")
            print(version)
        time.sleep(0.05)


main(*sys.argv[1:])
