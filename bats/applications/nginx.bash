# A project with the host's nginx, which keeps connections open. It builds on cluster.bash.

# programs_archive FILE PROGRAM…: packs programs of the host with their libraries.
programs_archive() {
    local programs
    mapfile -t programs < <(command -v "${@:2}")
    { printf '%s\n' "${programs[@]}"; ldd "${programs[@]}" | grep -oP '/\S+(?= \()'; } | sort -u | cut -c 2- | tar -C / -chf "$1" -T -
}

# Writes nginx.conf with one server, whose directives are on standard input.
nginx_configuration() {
    cat >nginx.conf <<CONF
daemon off;
master_process off;
user root root;
pid /tmp/nginx.pid;
events {}
http {
    client_body_temp_path /tmp/nginx;
    proxy_temp_path /tmp/nginx;
    fastcgi_temp_path /tmp/nginx;
    uwsgi_temp_path /tmp/nginx;
    scgi_temp_path /tmp/nginx;
    access_log off;
    types { text/html html; text/css css; }
    server {
$(cat)
    }
}
CONF
}

# nginx_project [PROGRAM…]: replaces the services of the tiny project in the current directory. The image also gets the programs.
nginx_project() {
    programs_archive programs.tar nginx "$@"
    echo programs.tar >>.gitignore
    echo 'instances: {web: 3}' >shop.deploy.yaml
    nginx_configuration <<'CONF'
        listen 8000;
        root /work/www;
        location /abort { error_page 404 = @abort; }
        location @abort { return 444; }
        location /broken { return 500; }
        location /client { return 200 "$remote_addr\n"; }
        location /instance { return 200 "$server_addr\n"; }
        location /close { keepalive_timeout 0; return 200 "closed\n"; }
        location /uses { return 200 "$connection_requests\n"; }
        location /app/ { try_files $uri /index.html; }
        location /cgi-bin/ { proxy_pass http://127.0.0.1:8001; }
CONF
    cat >vagga.yaml <<'YAML'
containers:
  app:
    setup:
    - !Tar {url: ./busybox.tar}
    - !Tar {url: ./programs.tar}
    environ: {PATH: "/bin:/usr/bin:/usr/sbin"}
commands:
  serve: !Supervise
    children:
      web: !Command
        container: app
        ready: {http: ":8000/version"}
        run: httpd -p 8001 -h www && exec nginx -e stderr -c /work/nginx.conf
YAML
}
