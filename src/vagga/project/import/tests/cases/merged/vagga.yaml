# A static translation of compose.yaml and compose.override.yaml by `vagga import --stdout`. You can edit this file freely.
# `vagga up` runs all services.
# The service far was not imported:
#   compose.yaml:11: extends: the file or service does not exist in this project; correct `extends`
containers:
  extra:
    setup:
    - !FromImage { image: registry.example/extra, platform: linux/arm64 }
    auto-clean: true
  base:
    setup:
    - !FromImage registry.example/base
    auto-clean: true
commands:
  up: !Supervise
    description: Run the services of compose.yaml and compose.override.yaml
    mode: keep-running
    children:
      extra: !Command
        container: extra
        run: !Image { hide-project: true, map-user: true }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.2 }
      base: !Command
        container: base
        run: !Image { command: [own], hide-project: true, map-user: true }
        environ: { A: 1, B: 2 }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.3 }
      web: !Command
        container: base
        run: !Image { command: [own], hide-project: true, map-user: true }
        environ: { A: 1, B: 3, C: 4 }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.4, ports: { 2000: 2000 } }
