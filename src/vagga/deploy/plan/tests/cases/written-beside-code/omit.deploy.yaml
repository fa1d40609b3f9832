mounts: {.: omit}
