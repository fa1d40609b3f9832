secrets:
  DB_PASSWORD: "v2:key:app:one:1"
  POSTGRES_PASSWORD: "v2:key:app:one:2"
  SEED: "v2:key:app:two:3"
  COPY: "v2:key:app:three:4"
  URL: "v2:key:app:four:5"
extra-variables: {worker: [SEED, DEBUG]}
environ: {DEBUG: "0"}
