compose: {files: [deploy/production.yaml]}
mounts: {./conf: data}
