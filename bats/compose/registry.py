#!/usr/bin/env python3
"""registry.py DIR: serves the images of images.py on 127.0.0.1:5999. The last part of a name selects the image, for any tag."""

import http.server
import json
import sys
from pathlib import Path

LAYOUT = Path(sys.argv[1])
MANIFESTS = json.loads((LAYOUT / "index.json").read_text())["manifests"]
DIGESTS = {manifest["annotations"]["org.opencontainers.image.ref.name"]: manifest["digest"] for manifest in MANIFESTS}


class Registry(http.server.SimpleHTTPRequestHandler):
    def translate_path(self, path):
        if path == "/v2/":
            return str(LAYOUT / "oci-layout")
        *_, name, _, reference = path.partition("?")[0].split("/")
        digest = reference if reference.startswith("sha256:") else DIGESTS.get(name, "unknown")
        return str(LAYOUT / "blobs" / digest.replace(":", "/"))

    def guess_type(self, _path):
        return MANIFESTS[0]["mediaType"] if "/manifests/" in self.path else "application/octet-stream"


http.server.ThreadingHTTPServer(("127.0.0.1", 5999), Registry).serve_forever()
