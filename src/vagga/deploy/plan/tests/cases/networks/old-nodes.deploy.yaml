ignore: ["external-host:shared-search", "host-gateway:host.docker.internal"]
