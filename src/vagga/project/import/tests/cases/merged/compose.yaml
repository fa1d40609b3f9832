include: [more.yaml]
services:
  base:
    image: registry.example/base
    environment: { A: 1, B: 2 }
    ports: ["1000:1000"]
  web:
    extends: base
    environment: [B=3]
  far:
    extends: { file: other.yaml, service: x }
