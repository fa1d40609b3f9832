mounts: {./settings.json: data}
