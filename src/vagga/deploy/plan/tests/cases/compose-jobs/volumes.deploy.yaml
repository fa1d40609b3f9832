compose: {files: [compose.yaml, volumes.yaml, other-image.yaml]}
