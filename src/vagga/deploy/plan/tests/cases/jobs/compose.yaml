services:
  db: { image: app, expose: [5432] }
  web: { image: app, entrypoint: env, command: httpd -f, ports: ["8080:80"], environment: [SECRET_KEY=x, MODE=web] }
  tools: { image: app, profiles: [tools], environment: [MODE=tools] }
  report: { image: app, command: date }
