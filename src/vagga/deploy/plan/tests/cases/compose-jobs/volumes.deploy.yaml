compose: {files: [compose.yaml, volumes.yaml]}
