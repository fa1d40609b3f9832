#!/usr/bin/env python3
"""dns.py ADDRESS NAME: a DNS server on ADDRESS that resolves only NAME.test, to the same address."""

import socket
import struct
import sys

address, name = sys.argv[1:]
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((address, 53))
while True:
    query, client = server.recvfrom(4096)
    question = query[12 : query.index(0, 12) + 5]
    is_known = question[:-4] == bytes([len(name)]) + name.encode() + b"\x04test\0"
    has_answer = is_known and question[-4:-2] == b"\0\1"
    header = query[:2] + struct.pack("!5H", 0x8180 if is_known else 0x8183, 1, has_answer, 0, 0)
    answer = struct.pack("!3HIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(address) if has_answer else b""
    server.sendto(header + question + answer, client)
