secrets:
  DB_PASSWORD: "v2:key:app:one:1"
  POSTGRES_PASSWORD: "v2:key:app:one:2"
  SEED: "v2:key:app:two:3"
environ: {DEBUG: "0"}
