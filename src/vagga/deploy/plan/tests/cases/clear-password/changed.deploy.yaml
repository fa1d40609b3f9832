environ: {DB_PASSWORD: new}
