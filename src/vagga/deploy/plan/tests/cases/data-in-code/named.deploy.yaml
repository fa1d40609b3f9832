mounts: {./app: omit}
