secrets: {SECRET_KEY: "v2:61"}
group: up-tools
instances: {db: 0, report: 0}
