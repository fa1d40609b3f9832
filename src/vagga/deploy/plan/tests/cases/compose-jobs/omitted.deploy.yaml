instances: {web: 0, report: 0}
