ports: {proxy: 80}
ignore: ["logging:site=syslog"]
