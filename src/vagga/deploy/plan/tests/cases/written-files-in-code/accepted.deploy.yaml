mounts: {.: code}
ignore: ["changed-file:web=./conf/settings.json"]
