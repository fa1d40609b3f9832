"""heartbeats.py ADDRESS: listens, until SIGTERM, to the packets of the election that a leader sends into this network, and prints how much
later than usual the latest of them came."""

import ctypes
import signal
import socket
import statistics
import struct
import sys

SO_ATTACH_FILTER, SO_TIMESTAMP, ALL_PROTOCOLS = 26, 29, 3
PORT = 8379


def listen(address: str) -> socket.socket:
    """The kernel picks them out: all other packets would keep this program busy."""
    conditions = [(0x28, 12, 0x0800), (0x30, 23, socket.IPPROTO_UDP), (0x20, 26, int.from_bytes(socket.inet_aton(address), "big")), (0x28, 34, PORT)]
    program = []
    for place, (load, offset, value) in enumerate(conditions):
        program += [(load, 0, 0, offset), (0x15, 0, 2 * (len(conditions) - place) - 1, value)]
    program += [(0x06, 0, 0, 64), (0x06, 0, 0, 0)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in program))
    listener = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS))
    listener.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))
    listener.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMP, 1)
    return listener


def main(address: str) -> None:
    listener, last, gaps = listen(address), {}, []
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        while True:
            packet, [(_, _, stamp)], _, (_, _, kind, *_) = listener.recvmsg(64, 64)
            # As it leaves the bridge for a follower, after the queues of both links.
            if kind == socket.PACKET_OUTGOING and packet[26:30] == socket.inet_aton(address):
                seconds, micros = struct.unpack("ll", stamp)
                to, now = packet[30:34], seconds * 1000 + micros / 1000
                gaps += [now - last[to]] if to in last else []
                last[to] = now
    except KeyboardInterrupt:
        print(f"the latest of {len(gaps)} heartbeats came {max(gaps) - statistics.median(gaps):.0f} ms later than usual")


main(sys.argv[1])
