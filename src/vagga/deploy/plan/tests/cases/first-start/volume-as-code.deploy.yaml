secrets: {POSTGRES_PASSWORD: "v2:key:app:hash:1"}
mounts: {static: code}
