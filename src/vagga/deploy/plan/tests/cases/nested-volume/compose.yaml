services:
  db: {image: app, volumes: ["pg:/var/lib/postgresql"]}
volumes: {pg: {}}
