mounts: {.: code}
