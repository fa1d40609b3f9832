mounts: {./conf: data}
ignore: [edited-data-files, untracked-files]
