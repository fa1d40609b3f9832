"""witness.py MACHINES: listens to all that verwalters say to each other in this network namespace, and finds out whether every schedule
in force was made by a leader that was entitled to.

A leader is entitled when more than half of the MACHINES voted for it in its epoch. What it finds wrong is a line on standard output. At
its end (SIGTERM) it prints what it has seen, and exits with 1 if something was wrong. What is older than its start is taken as given.
"""

import collections
import contextlib
import ctypes
import select
import signal
import socket
import struct
import sys
import time

PORT = 8379
# Constants of linux/socket.h and linux/if_packet.h that Python has no names for.
SO_ATTACH_FILTER, SO_TIMESTAMPNS, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 26, 35, 33, 263, 6
# A leader without a majority steps down after 1.3 s; the rest is for machines that get no processor time.
SLACK = 5000


def decode(data, at=0):
    """The item of CBOR at an offset, and the offset behind it. Only what packets of verwalter contain."""
    kind, size = data[at] >> 5, data[at] & 31
    at += 1
    if size == 31:
        result = {}
        while data[at] != 0xFF:
            key, at = decode(data, at)
            result[key], at = decode(data, at)
        return result, at + 1
    if size >= 24 and kind != 7:
        width = 1 << (size - 24)
        size, at = int.from_bytes(data[at : at + width], "big"), at + width
    if kind == 0:
        return size, at
    if kind in (2, 3):
        text = data[at : at + size]
        return text.hex() if kind == 2 else text.decode(), at + size
    if kind == 4:
        items = []
        for _ in range(size):
            item, at = decode(data, at)
            items.append(item)
        return items, at
    if kind == 5:
        result = {}
        for _ in range(size):
            key, at = decode(data, at)
            result[key], at = decode(data, at)
        return result, at
    return {20: False, 21: True, 22: None}[size], at


def listen():
    """What comes in from all cables: ETH_P_ALL, since what a bridge takes from a cable is shown to nobody else."""
    cables = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))
    cables.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
    # Where the machine is busy, packets are read long after they came.
    cables.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
    # A hundred machines that vote are 10,000 packets at once, and the bridge sends each on. So the kernel passes on only what comes in
    # (not PACKET_OUTGOING), with UDP in an IP header of 20 bytes, for PORT.
    program = [
        (0x30, 0, 0, 0xFFFFF004),
        (0x15, 5, 0, socket.PACKET_OUTGOING),
        (0x30, 0, 0, 9),
        (0x15, 0, 3, socket.IPPROTO_UDP),
        (0x28, 0, 0, 22),
        (0x15, 0, 1, PORT),
        (0x06, 0, 0, 65535),
        (0x06, 0, 0, 0),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in program))
    cables.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))
    # What came before the filter.
    cables.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        while cables.recv(1):
            pass
    return cables


class Witness:
    def __init__(self, machines):
        self.majority = machines // 2 + 1
        # When the packet came that is looked at; milliseconds as all times here.
        self.begun = self.now = time.time() * 1000
        self.votes = collections.defaultdict(set)
        self.leaders = {}
        # Of each machine the times (ms) from its first to its last ping in an epoch.
        self.led = collections.defaultdict(list)
        self.schedules, self.wrong, self.packets = set(), set(), 0
        self.known = 0

    def find(self, what):
        if what not in self.wrong:
            self.wrong.add(what)
            print(time.strftime("%T", time.localtime(self.now / 1000)), what, flush=True)

    def hear(self, packet, now):
        self.now, kind, sender, epoch = now, packet["type"], packet["id"], packet["epoch"]
        self.packets += 1
        if kind == "Vote":
            self.votes[epoch, packet["target"]].add(sender)
        elif kind == "Ping" and not packet.get("minority"):
            self.lead(sender, epoch, now)
        stamp = packet["schedule"]
        if kind in ("Ping", "Pong") and stamp:
            self.judge(stamp, sender, now)

    def lead(self, leader, epoch, now):
        if now < self.begun + 3000:
            self.known = max(self.known, epoch)
        if epoch > self.known and self.leaders.get(epoch) != leader:
            if epoch in self.leaders:
                self.find(f"epoch {epoch} has two leaders, {leader} and {self.leaders[epoch]}")
            if len(self.votes[epoch, leader]) < self.majority:
                self.find(f"{leader} leads epoch {epoch} with {len(self.votes[epoch, leader])} votes")
        self.leaders[epoch] = leader
        times = self.led[leader]
        if times and times[-1][0] == epoch:
            times[-1][2] = now
        else:
            times.append([epoch, now, now])

    def judge(self, stamp, machine, now):
        made, origin = stamp["timestamp"], stamp["origin"]
        if (made, origin) in self.schedules or made < self.begun + 3000:
            return
        if any(first - SLACK <= made <= last + SLACK for _, first, last in self.led[origin]):
            self.schedules.add((made, origin))
        elif machine != origin or now > made + SLACK:
            self.schedules.add((made, origin))
            self.find(f"{machine} has a schedule that {origin} made at {made} without leading")


def main():
    witness = Witness(int(sys.argv[1]))
    cables = listen()
    ended = []
    signal.signal(signal.SIGTERM, lambda *_: ended.append(True))
    print("listens", flush=True)
    while not ended:
        if not select.select([cables], [], [], 0.2)[0]:
            continue
        data, [(_, _, stamp)], _, (cable, protocol, *_) = cables.recvmsg(2048, socket.CMSG_SPACE(16))
        # Each packet once: where it comes in from a machine.
        if protocol == 0x0800 and not cable.startswith("side"):
            seconds, nanoseconds = struct.unpack("ll", stamp)
            witness.hear(decode(data[28:])[0], seconds * 1000 + nanoseconds / 1e6)
    _, lost = struct.unpack("II", cables.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
    if lost:
        witness.find(f"{lost} packets were not heard, so that nothing is certain")
    elections = sum(epoch > witness.known for epoch in witness.leaders)
    print(f"{witness.packets} packets, {elections} elections, {len(witness.schedules)} schedules, {len(witness.wrong)} wrong")
    sys.exit(bool(witness.wrong))


if __name__ == "__main__":
    main()
