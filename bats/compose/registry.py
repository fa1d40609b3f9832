#!/usr/bin/env python3
"""registry.py DIR [TAGS]: serves the images of images.py on 127.0.0.1:5999. The last part of a name selects the image, for any tag.

A file NAME:TAG in the directory TAGS contains the name of the image to serve for that tag instead.
"""

import http.server
import json
import sys
from pathlib import Path

LAYOUT = Path(sys.argv[1])
TAGS = Path(sys.argv[2]) if sys.argv[2:] else None
MANIFESTS = json.loads((LAYOUT / "index.json").read_text())["manifests"]
DIGESTS = {manifest["annotations"]["org.opencontainers.image.ref.name"]: manifest["digest"] for manifest in MANIFESTS}


class Registry(http.server.SimpleHTTPRequestHandler):
    def translate_path(self, path):
        if path == "/v2/":
            return str(LAYOUT / "oci-layout")
        *_, name, _, reference = path.partition("?")[0].split("/")
        if TAGS and (tag := TAGS / f"{name}:{reference}").exists():
            name = tag.read_text().strip()
        digest = reference if reference.startswith("sha256:") else DIGESTS.get(name, "unknown")
        return str(LAYOUT / "blobs" / digest.replace(":", "/"))

    def guess_type(self, _path):
        return MANIFESTS[0]["mediaType"] if "/manifests/" in self.path else "application/octet-stream"


http.server.ThreadingHTTPServer(("127.0.0.1", 5999), Registry).serve_forever()
