once: [single]
start-first: [files, worker]
restart-unhealthy: false
