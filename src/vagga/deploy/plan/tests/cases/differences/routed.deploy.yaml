public: web
ignore: ["cap_add:web=NET_ADMIN", "labels:web=headers", "env_file.format:web=raw", "volumes.driver:web=rclone", "pull_policy:api=never"]
