compose: {files: [compose.yaml, volumes.yaml]}
ignore: [concurrent-step:store]
