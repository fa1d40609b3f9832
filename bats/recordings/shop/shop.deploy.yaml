environ: {GREETING: production}
memory: {web: 64Mi}
mounts: {./uploads: data}
