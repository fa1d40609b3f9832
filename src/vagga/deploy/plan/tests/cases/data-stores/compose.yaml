services:
  proxy:
    image: nginx
    ports: ["80:80"]
    volumes: ["static:/static:ro"]
  built:
    build: .
    volumes: ["uploads:/uploads"]
  pushed:
    image: registry.example.com/shop
    volumes: ["reports:/reports"]
  assets:
    image: assets
    volumes: ["static:/static"]
  db:
    image: postgres:17
    depends_on: [search]
    environment: {POSTGRES_PORT: "5432", POSTGRES_HOST_AUTH_METHOD: trust}
    volumes: ["db:/var/lib/postgresql/data"]
  moved-db:
    image: postgres:17
    environment: {PGPORT: "5433", POSTGRES_HOST_AUTH_METHOD: trust}
    volumes: ["moved:/var/lib/postgresql/data"]
  search:
    build: .
    volumes: ["search:/usr/share/elasticsearch/data"]
  objects:
    image: objects
    restart: always
    volumes: ["objects:/data"]
  php:
    image: php:fpm
volumes: {static: {}, uploads: {}, reports: {}, db: {}, moved: {}, search: {}, objects: {}}
