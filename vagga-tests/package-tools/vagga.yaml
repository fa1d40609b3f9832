# How vagga calls npm, yarn, gem, bundler, composer and pip: in their place stands a script that writes it down, in /called.
# `vagga npm` shows it for npm, and so on.
containers:

  spied:
    setup:
    - !Tar { url: ./busybox.tar }
    - !EnsureDir /usr/bin
    - !EnsureDir /usr/local/bin
    - !Copy { source: /work/spy, path: /usr/bin/spy }
    - !Sh |
        chmod 755 /usr/bin/spy
        for name in npm yarn gem bundle php composer python ci; do ln -s spy /usr/bin/$name; done

  npm:
    setup:
    - !Container spied
    - !NpmConfig { install-node: false }
    - !NpmInstall [left-pad@1.3.0]
    - !NpmDependencies { file: front/package.json, dev: false }
    - !Sh "! grep -r s3cret /tmp /etc /usr"
  locked:
    setup:
    - !Container spied
    - !NpmConfig { install-node: false, npm-exe: /usr/bin/ci }
    - !NpmDependencies { dev: false }
  yarn:
    setup:
    - !Container spied
    - !NpmConfig { install-node: false, install-yarn: false }
    - !YarnDependencies { dir: front, production: true }

  ruby:
    setup:
    - !Container spied
    - !GemConfig { install-ruby: false, update-gem: false }
    - !GemInstall [rake:13.0.6]
    - !GemBundle { gemfile: site/Gemfile, without: [development, test], trust-policy: HighSecurity }
  updated-ruby:
    setup:
    - !Container spied
    - !GemConfig { install-ruby: false }
    - !GemInstall []

  php:
    setup:
    - !Container spied
    - !ComposerConfig { install-runtime: false, vendor-dir: /opt/vendor }
    - !ComposerInstall [acme/hello:^1]
    - !ComposerDependencies { working-dir: app, dev: false, prefer: dist, classmap-authoritative: true }

  python:
    setup:
    - !Container spied
    - !PipConfig { install-python: false, python-exe: /usr/bin/python }
    - !Py3Requirements requirements.txt

  # Its pip finds that a package lacks another one.
  incomplete:
    setup:
    - !Container spied
    - !Text
      /usr/bin/py: |
        #!/bin/sh
        [ "$3" != check ] || { echo "flask 3.1.0 requires click, which is not installed."; exit 1; }
    - !Sh "chmod 755 /usr/bin/py"
    - !PipConfig { install-python: false, python-exe: /usr/bin/py, dependencies: false }
    - !Py3Install [flask]
  complete:
    setup:
    - !Container incomplete
    - !PipConfig { install-python: false, python-exe: /usr/bin/py, dependencies: true }
    - !Py3Install [flask]
  conflicting:
    setup:
    - !Container incomplete
    - !Sh "sed -i 's/requires click[^.]*/has requirement click>=8, but you have click 7/' /usr/bin/py"
    - !PipConfig { install-python: false, python-exe: /usr/bin/py }
    - !Py3Install [flask]

commands:
  npm: !Command { container: npm, run: [cat, /called] }
  yarn: !Command { container: yarn, run: [cat, /called] }
  ruby: !Command { container: ruby, run: [cat, /called] }
  php: !Command { container: php, run: [cat, /called] }
  python: !Command { container: python, run: [cat, /called] }
