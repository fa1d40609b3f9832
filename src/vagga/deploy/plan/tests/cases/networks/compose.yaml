services:
  web:
    image: app
    ports: ["8000:8000"]
    networks: [proxy, front]
    extra_hosts: ["host.docker.internal:host-gateway"]
    environment: {API_URL: "http://api:9000", FILES: "s3://bucket", VIRTUAL_HOST: shop}
  api:
    image: app
    expose: [9000]
    networks: [proxy, front, back]
    environment: {DB_HOST: db, SEARCH_URL: "http://shared-search:9200/shop"}
  db: {image: app, networks: [back]}
  offline: {image: app, network_mode: none}
networks: {proxy: {external: true}, front: {}, back: {internal: true}}
