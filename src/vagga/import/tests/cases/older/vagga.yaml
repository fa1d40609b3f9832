# Generated from docker-compose.yml by `vagga _import`. You can edit this file freely.
# `vagga up` runs all services. Changes to the source files take effect immediately.
containers:
  app:
    setup:
    - !Dockerfile Dockerfile
  cache:
    setup:
    - !FromImage registry.example/redis
commands:
  up: !Supervise
    description: Run the services of docker-compose.yml
    mode: wait-all-successful
    children:
      # docker-compose.yml:13: network_mode: from the host network, reach the other services at 127.0.0.1 through their `ports`
      # docker-compose.yml:5: unknown service key dockerfile; the key was ignored, so check its spelling and indentation
      # docker-compose.yml:9: mem_limit is not supported; the key was ignored, so check that the service works without it
      # docker-compose.yml:10: cap_add is not supported: services run with the privileges of the user who starts them
      # docker-compose.yml:11: extra_hosts is not supported; add the entries to /etc/hosts on the host
      # docker-compose.yml:12: labels is not supported; the key was ignored, so check that the service works without it
      app: !Command
        container: app
        run: !Image
        write-mode: transient-hard-link-copy
      # docker-compose.yml:16: volumes_from is not supported; the key was ignored, so check that the service works without it
      # docker-compose.yml:18: read_only is ignored: the root file system is writable, and changes are discarded on exit
      cache: !Command
        container: cache
        run: !Image { entrypoint: [/bin/serve, "--fast"] }
        write-mode: transient-hard-link-copy
        work-dir: /srv
        network: { ip: 172.23.0.3, hostname: redis }
        volumes:
          /scratch: !Tmpfs
