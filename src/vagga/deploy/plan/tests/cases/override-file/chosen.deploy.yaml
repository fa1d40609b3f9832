compose: {files: [compose.yaml]}
