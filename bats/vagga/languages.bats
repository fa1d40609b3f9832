#!/usr/bin/env bats
# npm, yarn, gem, composer, pip: what they are told, and what they make with packages of the fixtures and of the
# registries this host is configured for.
# bats file_tags=ranges,long
load project

called() { cat ".vagga/$1/called"; }

@test "npm and yarn: registry of the host, caches, no credentials, nothing left" {
    setup_project package-tools
    printf 'registry=https://m.example/npm/\n@x:registry=https://x.example/\n//m.example/npm/:_authToken=s3cret\n' > "$BATS_TEST_TMPDIR/npmrc"
    export NPM_CONFIG_USERCONFIG=$BATS_TEST_TMPDIR/npmrc
    unset NPM_CONFIG_REGISTRY
    run vagga _build npm
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$(called npm)" $'npm install --global left-pad@1.3.0\ncache /tmp/npm-cache\n@x:registry=https://x.example/\nregistry=https://m.example/npm/\n'
    contains "$(called npm)" 'npm install --global a@* b@^2'
    lacks "$(called npm)" s3cret
    [ -d .vagga/.cache/npm-cache ]
    [ -z "$(find .vagga/npm/tmp .vagga/npm/run -mindepth 1)" ]
    [ "$(readlink .vagga/npm/usr/lib/node_modules)" = /usr/local/lib/node_modules ]
    # Where `import` looks for what the project needs.
    [ "$(readlink .vagga/npm/node_modules)" = /usr/lib/node_modules ]
    [ -e "$(readlink -f .vagga/npm)/../npm-list.txt" ]
    run vagga _build yarn
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$(called yarn)" '--cache-folder=/tmp/yarn-cache --production'
    [ "$(readlink .vagga/yarn/node_modules)" = /usr/lib/node_modules ]
    contains "$(called yarn)" $'registry https://m.example/npm/\n/work/front'
    [ ! -e front/node_modules ]
    [ -d .vagga/.cache/yarn-cache ]
    # What is there is hidden, not touched.
    mkdir front/node_modules && touch front/node_modules/mine
    run vagga _build --force yarn
    [ "$status" -eq 0 ]
    lacks "$(called yarn)" mine
    [ -e front/node_modules/mine ]
}

@test "npm ci with the lock file, cut down to what is wanted" {
    setup_project package-tools
    run vagga _build locked
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    modules=.vagga/locked/usr/lib/node_modules
    [ -d "$modules/@s/b" ]
    [ ! -e "$modules/.bin" ]
    [ "$(readlink .vagga/locked/usr/bin/a-run)" = /usr/lib/node_modules/a/run ]
    lacks "$(cat $modules/a/package.json $modules/a/package-lock.json)" '"c"'
    lacks "$(cat $modules/a/package.json)" scripts
    contains "$(cat $modules/a/.npmrc)" x=secret
    [ ! -e .vagga/locked/tmp/vagga-node ]
    one=$(vagga _version_hash locked)
    sed -i 's/1.0.0/1.0.9/' package-lock.json
    [ "$(vagga _version_hash locked)" != "$one" ]
}

@test "gem, bundler and composer: command lines, environment, caches" {
    setup_project package-tools
    run vagga _build ruby
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$(called ruby)" 'gem install --bindir /usr/local/bin --no-document rake:13.0.6'
    contains "$(called ruby)" 'bundle install --trust-policy HighSecurity'
    for set in GEMFILE=/work/site/Gemfile PATH__SYSTEM=true WITHOUT=development:test; do
        contains "$(called ruby)" "BUNDLE_$set"
    done
    lacks "$(called ruby)" 'gem update'
    [ -d .vagga/.cache/gems-cache ]
    [ -z "$(ls -A .vagga/ruby/var/lib/gems/cache)" ]
    [ -e "$(readlink -f .vagga/ruby)/../gems-list.txt" ]
    [ ! -e site/.bundle ]
    run vagga _build updated-ruby
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$(called updated-ruby)" 'gem update --system --no-document'
    run vagga _build php
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$(called php)" 'php /usr/bin/composer --no-interaction global require --prefer-dist --update-no-dev acme/hello:^1'
    contains "$(called php)" 'php /usr/bin/composer --no-interaction install --prefer-dist --no-dev --classmap-authoritative'
    contains "$(called php)" $'COMPOSER_VENDOR_DIR=/opt/vendor\n/work/app'
    contains "$(called php)" COMPOSER_CACHE_DIR=/tmp/composer-cache
    [ -d .vagga/.cache/composer-cache ]
    [ -e "$(readlink -f .vagga/php)/../composer-list.txt" ]
}

@test "requirements of other files need git as well, and what pip passes over is named" {
    setup_project package-tools
    printf -- '-e . -c more.txt  # both\n' > requirements.txt
    echo six > more.txt
    run vagga _build python
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$output" 'requirements.txt, line 1: pip ignores "more.txt" here'
    contains "$(called python)" 'python -m pip install --ignore-installed --no-deps --requirement requirements.txt'
    echo '-r "more.txt"' > requirements.txt
    echo 'x@git+https://example.org/x' > more.txt
    run vagga _build python
    # Nothing here can install git.
    [ "$status" -eq 121 ]
    contains "$output" 'requires a Linux distribution'
}

@test "packages that pip was not asked to install are named, and a conflict fails the build" {
    setup_project package-tools
    run vagga _build incomplete
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$output" 'warning: dependencies of Python packages are not installed: flask needs click'
    contains "$output" '!PipConfig { dependencies: true }'
    run vagga _build complete
    [ "$status" -eq 0 ]
    lacks "$output" 'dependencies of Python packages'
    run -121 vagga _build conflicting
    contains "$output" 'conflict: flask 3.1.0 has requirement click>=8, but you have click 7'
}

@test "what is wrong is said in one line" {
    write_project <<'YAML'
containers:
  policy: { setup: [ !Tar { url: ./busybox.tar }, !GemBundle { trust-policy: invalid } ] }
  prefer: { setup: [ !Tar { url: ./busybox.tar }, !ComposerDependencies { prefer: wrong } ] }
  yarn: { setup: [ !Tar { url: ./busybox.tar }, !NpmConfig { yarn-version: 4.1.0 }, !YarnDependencies {} ] }
  base: { setup: [ !Tar { url: ./busybox.tar }, !GemInstall [rake] ] }
  npm: { setup: [ !Tar { url: ./busybox.tar }, !NpmConfig { install-node: false }, !NpmInstall [x] ] }
  composer: { setup: [ !Tar { url: ./busybox.tar }, !ComposerConfig { install-runtime: false }, !ComposerInstall [] ] }
  gemfile: { setup: [ !Tar { url: ./busybox.tar }, !GemBundle { gemfile: none } ] }
YAML
    touch Gemfile; echo '{}' > composer.json; echo '{}' > package.json; touch yarn.lock
    fails() { # fails CONTAINER PART: exit 121 and the text
        run --separate-stderr vagga _build "$1"
        [ "$status" -eq 121 ] || { echo "$1: $status $stderr"; return 1; }
        contains "$stderr" "$2"
    }
    fails policy '`trust-policy` of !GemBundle must be `LowSecurity`, `MediumSecurity` or `HighSecurity`, not "invalid"'
    fails prefer '`prefer` of !ComposerDependencies must be `source` or `dist`, not "wrong"'
    fails yarn 'yarn-version "4.1.0" is not a Yarn 1 release'
    fails base 'requires a Linux distribution'
    fails npm 'npm-exe'
    fails composer 'put composer.phar at /usr/local/bin/composer'
    fails gemfile 'step !GemBundle: '
    rm yarn.lock
    run vagga _version_hash yarn
    [ "$status" -eq 29 ]
}
