compose: {files: [compose.yaml, rare.yaml]}
