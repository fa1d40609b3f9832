environ: {GREETING: production, DB_PASSWORD: in-clear-text}
memory: {web: 64Mi}
mounts: {./uploads: data}
