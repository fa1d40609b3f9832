# A static translation of docker-compose.yml by `vagga import --stdout`. You can edit this file freely.
# `vagga up` runs all services.
containers:
  app:
    setup:
    - !Dockerfile
    auto-clean: true
  cache:
    setup:
    - !FromImage registry.example/redis
    auto-clean: true
commands:
  up: !Supervise
    description: Run the services of docker-compose.yml
    mode: keep-running
    children:
      # docker-compose.yml:13: network_mode: from the host network, reach the other services at 127.0.0.1 through their `ports`
      # docker-compose.yml:9: mem_limit has no effect in development
      # docker-compose.yml:10: cap_add is not supported: the service has at most the default capabilities, in a user namespace
      # docker-compose.yml:11: extra_hosts is not supported: a service on the host's network uses the host's name resolution
      # docker-compose.yml:12: labels has no effect in development
      app: !Command
        container: app
        run: !Image { hide-project: true, map-user: true }
        write-mode: transient-hard-link-copy
        after-start: [cache]
        restart-with: [cache]
      # docker-compose.yml:16: volumes_from is not supported: the service does not get the other service's volumes, so its files there are not kept
      # docker-compose.yml:18: read_only has no effect in development
      cache: !Command
        container: cache
        run: !Image { entrypoint: [/bin/serve, "--fast"], hide-project: true, map-user: true }
        work-dir: /srv
        volumes:
          /scratch: !Tmpfs
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.3, hosts: { redis: 172.23.0.3 } }
