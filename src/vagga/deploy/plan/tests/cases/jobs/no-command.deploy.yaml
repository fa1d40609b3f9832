jobs: [--entrypoint= web]
