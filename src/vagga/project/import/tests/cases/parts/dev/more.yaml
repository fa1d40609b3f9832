services:
  web:
    # Also in a file of another directory: from where the first one is.
    volumes: ["./dev:/dev-files"]
