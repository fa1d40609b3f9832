jobs: [--entrypoint web]
