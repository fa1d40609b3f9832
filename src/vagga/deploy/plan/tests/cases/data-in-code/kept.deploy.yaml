mounts: {./app: code, ./app/media: data}
ignore: ["discarded-files:/code/public"]
