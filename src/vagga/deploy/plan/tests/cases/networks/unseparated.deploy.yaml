instances: {api: 0, db: 0, offline: 0}
ignore: [networks, "host-gateway:host.docker.internal"]
