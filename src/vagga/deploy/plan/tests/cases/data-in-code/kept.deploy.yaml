mounts: {./app: code, ./app/media: data}
