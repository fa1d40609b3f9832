ports: {web: 8000, store: 7000}
instances: {proxy: 2}
memory: {proxy: 96Mi}
