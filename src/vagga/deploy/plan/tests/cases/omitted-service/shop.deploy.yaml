instances: {worker: 0}
secrets: {MAIL_TOKEN: "v2:61"}
