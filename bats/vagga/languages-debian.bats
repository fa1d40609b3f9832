#!/usr/bin/env bats
# npm, yarn, gem and composer as Debian has them: packages of the npm registry, gems and PHP packages of our own.
load project

eval "project_$(declare -f teardown)"
teardown() {
    kill "${SERVER:-}" 2>/dev/null || true
    project_teardown
}

serve() { # serves $1 on $PORT until the test ends
    python3 - "$1" 3>&- <<'PY' &
import functools, http.server, sys
handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=sys.argv[1])
handler.log_message = lambda *a: None
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
open("port", "w").write(str(server.server_address[1]))
server.serve_forever()
PY
    SERVER=$!
    eventually test -s port
    PORT=$(cat port)
}

# Makes gems of the sources in gems, and what a server of gems answers with, in www.
make_gems() {
    mkdir -p www/gems
    vagga _run base sh -c 'cd gems && for n in greet later; do gem build -q $n.gemspec -o ../www/gems/$n-1.0.2.gem || exit; done; ruby index.rb' >/dev/null 2>&1
}

# A registry of PHP packages, as servers of Composer 2 answer, with the package in php.
make_php_registry() { # make_php_registry PORT
    mkdir -p registry/p2/acme shop
    python3 -m zipfile -c registry/hello.zip php/composer.json php/src php/bin
    cat > registry/packages.json <<JSON
{"packages": [], "metadata-url": "/p2/%package%.json", "available-packages": ["acme/hello"]}
JSON
    cat > registry/p2/acme/hello.json <<JSON
{"packages": {"acme/hello": [{"name": "acme/hello", "version": "1.2.0", "version_normalized": "1.2.0.0",
  "autoload": {"files": ["src/hello.php"]}, "bin": ["bin/hello"],
  "dist": {"type": "zip", "url": "http://127.0.0.1:$1/hello.zip", "shasum": "$(sha1sum registry/hello.zip | cut -d' ' -f1)"}}]}}
JSON
    cat > shop/composer.json <<JSON
{"repositories": [{"type": "composer", "url": "http://127.0.0.1:$1"}, {"packagist": false}],
  "config": {"secure-http": false}, "require": {"acme/hello": "^1.1"}}
JSON
}

build() { # builds or shows why not
    run vagga _build "$1"
    [ "$status" -eq 0 ] || { echo "$output" | tail -n 40; return 1; }
}

inside() { # inside CONTAINER SCRIPT EXPECTED
    run --separate-stderr vagga _run "$1" sh -c "$2"
    [[ $status = 0 && $output = "$3" ]] || { echo "$1: $2: $output $stderr"; return 1; }
}

# bats test_tags=network,slow,long
@test "Debian's node, ruby and php: real packages, as they are locked" {
    mkdir -p "${VAGGA_FIXTURES%/fixtures}/cache.$VAGGA_MODE"
    export VAGGA_SETTINGS="cache-dir: ${VAGGA_FIXTURES%/fixtures}/cache.$VAGGA_MODE"
    setup_project node-ruby-php
    build base

    build npm
    contains "$(cat "$(readlink -f .vagga/npm)/../npm-list.txt")" is-odd@3.0.1
    inside npm 'ls /usr/lib/node_modules' $'is-number\nis-odd'
    [ -z "$(ls -A front/node_modules)" ]

    echo 'yarn-offline-mirror "./mirror"' > front/.yarnrc
    build yarn
    inside yarn 'yarn --version; ls /usr/lib/node_modules | grep is-' $'1.22.22\nis-buffer\nis-even\nis-number\nis-odd'
    [ -s front/yarn.lock ]
    [ -n "$(ls front/mirror)" ]
    [ -z "$(ls -A front/node_modules)" ]
    run vagga _build yarn
    [ -z "$output" ]
    echo 'registry=http://127.0.0.1:9/' > "$BATS_TEST_TMPDIR/npmrc"
    rm -rf "${VAGGA_SETTINGS#cache-dir: }/yarn-cache"
    NPM_CONFIG_REGISTRY='' NPM_CONFIG_USERCONFIG=$BATS_TEST_TMPDIR/npmrc build offline
    inside offline 'ls /usr/lib/node_modules | grep is-odd' is-odd

    make_gems
    serve www 2>/dev/null
    printf ':sources:\n- http://127.0.0.1:%s\n' "$PORT" > gemrc
    build gem
    inside gem greet 'hello from ruby'
    contains "$(cat "$(readlink -f .vagga/gem)/../gems-list.txt")" 'greet (1.0.2)'
    [ -z "$(find .vagga/gem/var/lib/gems -name '*.gem')" ]
    mkdir site
    printf 'source "http://127.0.0.1:%s"\ngem "greet"\ngroup(:development) { gem "later" }\n' "$PORT" > site/Gemfile
    build bundle
    contains "$output" 'commit it'
    build bundle
    run vagga _build bundle
    [ -z "$output" ]
    kill $SERVER
    wait $SERVER 2>/dev/null || true
    inside bundle 'greet; ! gem list --local | grep later' 'hello from ruby'
    [ "$(ls -A site)" = $'Gemfile\nGemfile.lock' ]

    build php
    inside php hello 'hello from php'
    contains "$(cat "$(readlink -f .vagga/php)/../composer-list.txt")" acme/hello
    build app
    inside app hello 'hello from php'
    [ -s app/composer.lock ]
    [ ! -e app/vendor ]

    mkdir registry && rm -f port
    serve registry 2>/dev/null
    make_php_registry "$PORT"
    build shop
    inside shop hello 'hello from php'
    contains "$(cat shop/composer.lock)" '"version": "1.2.0"'
    # One byte of the archive is another one: the digest of the registry no longer fits.
    printf x >> registry/hello.zip
    rm -rf "${VAGGA_SETTINGS#cache-dir: }"/composer-cache
    run vagga _build --force shop
    [ "$status" -eq 121 ]
    contains "$output" 'checksum'
}

# bats test_tags=network,slow,long
@test "by default node, ruby and php come along, and the tools to build packages go" {
    mkdir -p "${VAGGA_FIXTURES%/fixtures}/cache.$VAGGA_MODE"
    export VAGGA_SETTINGS="cache-dir: ${VAGGA_FIXTURES%/fixtures}/cache.$VAGGA_MODE"
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Debian bookworm
    - !NpmInstall [left-pad@1.3.0]
    - !GemInstall []
    - !ComposerInstall []
    - !Sh composer --version
  two:
    setup: [ !Debian trixie, !Py2Install [six] ]
YAML
    build c
    inside c 'which composer git make gcc; which node ruby php' $'/usr/bin/node\n/usr/bin/ruby\n/usr/bin/php'
    inside c 'NODE_PATH=/usr/lib/node_modules node -e "console.log(require(\"left-pad\")(7, 3))"' '  7'
    contains "$(cat .vagga/c/etc/php/*/cli/conf.d/vagga.ini)" '.:/usr/local/lib/composer'
    run vagga _build two
    [ "$status" -eq 121 ]
    contains "$output" 'python-exe'
}

# bats test_tags=network,slow,long
@test "Rails and Laravel run with the packages of Debian" {
    mkdir -p "${VAGGA_FIXTURES%/fixtures}/cache.$VAGGA_MODE"
    export VAGGA_SETTINGS="cache-dir: ${VAGGA_FIXTURES%/fixtures}/cache.$VAGGA_MODE"
    write_project <<'YAML'
containers:
  rails: { setup: [ !Debian trixie, !Install [rails, ruby-sqlite3, puma] ] }
  laravel: { setup: [ !Debian trixie, !Install [php-cli, php-laravel-framework] ] }
YAML
    build rails
    inside rails 'rails new shop --minimal --skip-asset-pipeline --skip-git --skip-bundle > log' ''
    sed -i '/^group :development/,$d' shop/Gemfile
    inside rails 'cd shop && { bundle install --local && bin/rails generate scaffold item name && bin/rails db:migrate; } >&2' ''
    inside rails 'cd shop && bin/rails test | tail -n 1' '7 runs, 11 assertions, 0 failures, 0 errors, 0 skips'

    build laravel
    mkdir -p blog/bootstrap/cache blog/config
    cat > blog/bootstrap/app.php <<'PHP'
<?php
require_once '/usr/share/php/Illuminate/autoload.php';
use Illuminate\{Contracts, Foundation};
$app = new Foundation\Application(dirname(__DIR__));
$app->singleton(Contracts\Console\Kernel::class, Foundation\Console\Kernel::class);
$app->singleton(Contracts\Debug\ExceptionHandler::class, Foundation\Exceptions\Handler::class);
return $app;
PHP
    cat > blog/config/app.php <<'PHP'
<?php
return ['timezone' => 'UTC', 'providers' => Illuminate\Support\ServiceProvider::defaultProviders()->toArray()];
PHP
    cat > blog/artisan <<'PHP'
<?php
$kernel = (require __DIR__ . '/bootstrap/app.php')->make(Illuminate\Contracts\Console\Kernel::class);
exit($kernel->handle(new Symfony\Component\Console\Input\ArgvInput, new Symfony\Component\Console\Output\ConsoleOutput));
PHP
    inside laravel 'cd blog && php artisan --version | cut -d. -f1; php artisan env | grep -o production' $'Laravel Framework 10\nproduction'
}
