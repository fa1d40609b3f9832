services:
  nginx: {image: nginx, ports: ["80:80"], volumes: ["./public:/srv:ro", "cache:/srv/cache"], depends_on: [db]}
  php: {image: php, volumes: [".:/app", "sessions:/sessions"], depends_on: [nginx]}
  mailer: {image: app, volumes: ["./spool:/spool"]}
  db: {image: postgres, expose: [5432], volumes: ["./pgdata:/var/lib/postgresql/data", "./db:/docker-entrypoint-initdb.d:ro"]}
  search: {image: app, volumes: ["./synonyms:/synonyms:ro", "index:/index"]}
volumes: {cache: {}, index: {}, sessions: {}}
