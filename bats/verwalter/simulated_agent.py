"""Stands in for the cantal agent of a large cluster, whose other nodes have no addresses and therefore get no packets.

Usage: simulated_agent.py HOST NODES

Node number N is called nN. Its memory usage grows with N.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

host, node_count = sys.argv[1], int(sys.argv[2])


def result(values: dict[str, int], **labels: str) -> dict[str, Any]:
    return {"times": [0], "series": [{"key": {"metric": metric, **labels}, "values": [value]} for metric, value in values.items()]}


def usage(number: int) -> dict[str, Any]:
    return {
        "busy": result({"": 1}),
        "idle": result({"": 3}),
        "memory": result({"memory.MemTotal": node_count, "memory.available": node_count - number}),
        "disks": result({"filesystem.size": 100, "filesystem.free": 60, "filesystem.available": 60}, mountpoint="/"),
    }


class AgentHandler(BaseHTTPRequestHandler):
    def respond(self, value: Any) -> None:
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        if self.path.startswith("/v2/cluster/alerts"):
            self.respond({"machines": {}})
            return
        self.respond({"peers": [{"id": f"{number:032x}", "hostname": f"n{number}", "known_since": 0} for number in range(2, node_count + 1)]})

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond({"machines": {f"{number:032x}": {"name": f"n{number}", "values": usage(number)} for number in range(1, node_count + 1)}})

    def log_message(self, *_: Any) -> None:
        pass


HTTPServer((host, 22682), AgentHandler).serve_forever()
