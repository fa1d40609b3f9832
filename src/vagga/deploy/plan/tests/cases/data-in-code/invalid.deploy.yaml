mounts: {./app: omit, ./app/../x: data, ./app/media: code, ./app/meida: data}
