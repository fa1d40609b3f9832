mounts: {./conf: data}
ignore: ["untracked-files:site/users", "edited-data-files:conf/rules"]
