# Releases 0.11 and 0.12 read this file differently. 0.11 ignores the replicas and the limit, rewrites LISTEN, deploys ./site without
# a question, and gives the domain to `web` although only `proxy` publishes a port.
services:
  web:
    build: image
    command: httpd -f -p 8000 -h /site
    environment:
      API_TOKEN: development
      LISTEN: 127.0.0.1:8000
    volumes: ["named:/named", /anonymous, "./data:/data", "./site:/site"]
    mem_limit: 64m
  proxy:
    build: image
    command: httpd -f -p 80 -h /proxy
    ports: ["8080:80"]
  store:
    build: image
    command: httpd -f -p 7000 -h /proxy
    deploy: {replicas: 3}
    ulimits: {nofile: 500}
volumes:
  named:
