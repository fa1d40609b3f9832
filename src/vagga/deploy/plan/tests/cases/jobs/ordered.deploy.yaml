secrets: {SECRET_KEY: "v2:61"}
setup: [web init]
jobs: [web sh -c 'a && b', web sh ./second, tools true]
schedule: {web clean: "03:30", report: every 10m}
timeout: {web-clean: 1m}
