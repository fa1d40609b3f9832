environ: {APP_HOST: "", PORT: 80}
