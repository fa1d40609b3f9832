"""websocket.py 'NODE...' COMMAND...

Opens a WebSocket to the echo service at live.example.com through each node. Each must echo a frame before and after COMMAND.
"""

import os
import socket
import ssl
import subprocess
import sys

FRAME = b"\x81\x85\0\0\0\0ping\n"

context = ssl.create_default_context(cafile=os.environ["CURL_CA_BUNDLE"])
streams = []
for node in sys.argv[1].split():
    stream = context.wrap_socket(socket.create_connection((node, 443), 10), server_hostname="live.example.com").makefile("rwb", 0)
    stream.write(b"GET / HTTP/1.1\r\nHost: live.example.com\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
    assert b" 101 " in stream.readline()
    while stream.readline().strip():
        pass
    streams.append(stream)

for command in (["true"], sys.argv[2:]):
    subprocess.run(command, check=True)
    for stream in streams:
        stream.write(FRAME)
        assert stream.readline() == FRAME
