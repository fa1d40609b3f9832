services:
  db: { image: app, expose: [5432] }
  web:
    image: app
    command: serve
    ports: ["8080:80"]
    environment: [MODE=web]
    depends_on: [db]
    pre_start:
      - command: migrate --all
      - { image: tools, command: [seed], environment: [MODE=seed] }
    post_start: [{ command: [login, "${TOKEN:-none}"] }]
jobs:
  report: { image: app, command: report, triggers: { schedule: [{ cron: "30 3 * * *", timezone: Europe/Berlin }] } }
  import: { image: app, command: import, depends_on: [db], triggers: { manual: true } }
  test: { extends: import, profiles: [test] }
