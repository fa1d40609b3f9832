instances: {web: 0, report: 0}
ignore: [no-route:db=5432]
