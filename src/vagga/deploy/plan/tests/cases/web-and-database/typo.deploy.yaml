environ: {DATABASE_ULR: x}
