#!/usr/bin/env bats
# Fetching files: busy servers, proxies, names of hosts.
# bats file_tags=ranges,long
load project

teardown() { [ -z "${server:-}" ] || kill "$server" 2>/dev/null || true; clean_project; }

# A project whose container `a` holds the file of http://$1:PORT/file. The server says `direct` to whoever asks it directly and
# `by proxy` to others; for the first $2 seconds it is busy.
serve_file() {
    write_project <<< 'containers: {}'
    cat > server.py <<'PY'
import http.server, os, sys, time
wait, begin = float(sys.argv[1]), []

class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_): pass

    def do_GET(self):
        begin.append(time.monotonic())
        busy = begin[-1] - begin[0] < wait
        body = b"direct" if self.path.startswith("/") else b"by proxy"
        self.send_response(503 if busy else 200)
        if busy: self.send_header("Retry-After", str(int(wait) + 1))
        self.send_header("Content-Length", "0" if busy else str(len(body)))
        self.end_headers()
        if not busy: self.wfile.write(body)

server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
open("port.new", "w").write(str(server.server_address[1]))
os.rename("port.new", "port")
server.serve_forever()
PY
    python3 server.py "${2:-0}" 3>&- &
    server=$!
    eventually test -s port
    port=$(cat port)
    echo "containers: { a: { setup: [ !Download { url: 'http://$1:$port/file', path: /file } ] } }" > vagga.yaml
}

@test "a server that is busy is asked again when it said" {
    serve_file 127.0.0.1 4
    run vagga _build a
    [ "$status" -eq 0 ]
    contains "$output" "the server returned HTTP 503 Service Unavailable; retrying in 5s"
    [ "$(cat .vagga/a/file)" = direct ]
}

@test "no_proxy names networks and ports" {
    serve_file 127.0.0.1
    unset NO_PROXY
    export http_proxy=http://127.0.0.1:$port
    for case in '|by proxy' '10.0.0.0/8|by proxy' 'localhost,127.0.0.0/8|direct' "127.0.0.1:$port|direct" '127.0.0.1:1|by proxy'; do
        rm -rf .vagga/.cache/downloads
        no_proxy=${case%|*} vagga _build --force a
        [ "$(cat .vagga/a/file)" = "${case#*|}" ] || { echo "$case: $(cat .vagga/a/file)"; false; }
    done
}

# bats test_tags=root
@test "a source of names that the host has a library for is asked, but the library is not loaded" {
    command -v cc >/dev/null && command -v getent >/dev/null || skip "there is no C compiler, or no getent"
    serve_file nas.local
    cc -shared -fPIC -o libnss_fix.so.2 "$VAGGA_BATS/fixtures/name-source.c"
    echo 'hosts: files fix' > nsswitch.conf
    export LD_LIBRARY_PATH=$PWD LOADED=$PWD/loaded KNOWN=nas.local
    run unshare -m sh -c 'mount --bind nsswitch.conf /etc/nsswitch.conf; exec vagga _build a'
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    [ "$(cat .vagga/a/file)" = direct ]
    [ "$(sort -u loaded)" = getent ]
}

@test "a cache that a repository brings does not stand for downloads, a restored one does" {
    serve_file 127.0.0.1
    vagga _build a 2>/dev/null
    chmod u+w .vagga/.cache/downloads/*-file
    echo brought > "$(echo .vagga/.cache/downloads/*-file)"
    mkdir -p restored/.vagga
    cp vagga.yaml restored/
    cp -rL .vagga/.cache restored/.vagga/
    cp -r restored tracked
    cd tracked
    git init -q
    git add -f .vagga
    run -121 vagga _build a
    contains "$output" 'git tracks files in it'
    run -121 vagga _capsule download "http://127.0.0.1:$port/file"
    cd ../restored
    run vagga _build a
    [ "$(cat .vagga/a/file)" = brought ]
}

@test "an archive in the cache that cannot be unpacked is fetched again; its password is not printed" {
    write_project <<< 'containers: {}'
    mkdir site; echo new > site/file; tar -C site -cf site/data.tar file
    python3 -u -m http.server --directory site --bind 127.0.0.1 0 > port 2>/dev/null 3>&- &
    server=$!
    eventually grep -qs port port
    port=$(sed 's/.*port \([0-9]*\).*/\1/' port)
    echo "containers: { a: { setup: [ !Tar 'http://ci:hunter2@127.0.0.1:$port/data.tar' ] } }" > vagga.yaml
    run vagga _build a
    [ "$status" -eq 0 ]
    lacks "$output" hunter2
    ! grep -r hunter2 .vagga "$XDG_DATA_HOME" || false
    echo '<html>busy</html>' > "$(echo .vagga/.cache/downloads/*-data.tar)"
    touch -d '1 hour ago' .vagga/.cache/downloads/*-data.tar
    rm -rf "$(stored .layers)" "$(stored .roots)"
    run vagga _build a
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    contains "$output" 'the cached file may be corrupt, downloading it again'
    [ "$(cat .vagga/a/file)" = new ]
}
