secrets: {TOKEN: "v2:61"}
jobs: [import]
schedule: {report: every 10m}
environ: {EXTRA: x}
extra-variables: {web: [EXTRA]}
