jobs: [--entrypoint sh wbe]
