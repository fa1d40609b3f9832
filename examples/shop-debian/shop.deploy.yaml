group: serve
instances: {web: 3}
schedule: {report: "03:30"}
environ:
  DATABASE_URL: postgresql://app@db/postgres
  REDIS_URL: redis://redis
  LISTEN_ADDRESS: 0.0.0.0
