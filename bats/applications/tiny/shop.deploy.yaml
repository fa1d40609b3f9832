instances: {web: 3}
environ:
  DB_URL: http://db:5432
  CACHE_URL: http://cache:6379
