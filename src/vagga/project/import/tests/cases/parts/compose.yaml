include:
- path: base/compose.yaml
  env_file: base/defaults.env
services:
  web:
    extends: { file: base/common.yaml, service: app }
    profiles: [web]
    ports: [":8000:80"]
    secrets: [token, key]
    configs:
    - { source: page, target: /srv/page.conf }
    environment: { HASH: "$2a$14" }
  # Others begin with what it builds.
  tools:
    build: .
    image: team/tools:1
    profiles: [never]
secrets:
  token: { environment: SECRET }
  key: { file: key.txt }
configs:
  page: { content: "size = ${SIZE:-1}\n" }
