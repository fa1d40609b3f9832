mounts: {./conf: data}
