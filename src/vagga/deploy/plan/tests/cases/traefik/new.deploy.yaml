ports: {proxy: 80}
