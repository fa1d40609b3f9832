services:
  forge: {image: app, ports: ["3000:3000", "2222:22", "127.0.0.1:6060:6060"]}
  turn: {image: app, ports: ["3478:3478/udp"]}
