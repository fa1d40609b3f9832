compose: {files: [compose.yaml, volumes.yaml]}
ignore: [concurrent-step:store, empty-volume:web-pre-start-2=/uploads]
