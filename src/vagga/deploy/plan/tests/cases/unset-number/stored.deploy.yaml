env-files: {.env: {TAG: v2}}
