ignore: [networks, "host-gateway:host.docker.internal"]
