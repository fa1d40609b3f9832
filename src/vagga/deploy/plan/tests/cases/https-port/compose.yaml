services: {board: {image: app, ports: ["80:80", "443:443"]}}
