jobs: [web a && b]
