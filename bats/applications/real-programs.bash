# Packs the host's Python, gunicorn, nginx and PostgreSQL for images that build offline. It builds on cluster.bash.

load ../applications/nginx

# shellcheck disable=SC2034 # The tests use it.
POSTGRES_PROGRAMS=(postgres initdb psql pg_dump pg_restore pg_isready)

# Writes Dockerfile for the Python code in ./app, Dockerfile.proxy for an nginx in front of it, and their files.
gunicorn_images() {
    local python modules=/usr/lib/python3/dist-packages
    python=$(realpath /usr/bin/python3)
    programs_archive programs.tar nginx "$python"
    tar -C / -rhf programs.tar --exclude=test --exclude='config-3*' "usr/lib/${python##*/}" "${modules#/}"/{gunicorn,pkg_resources}
    ldd "/usr/lib/${python##*/}"/lib-dynload/*.so | grep -oP '/\S+(?= \()' | sort -u | cut -c 2- | tar -C / -chf libraries.tar -T -
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar programs.tar libraries.tar /' 'ENV PATH=/bin:/usr/bin:/usr/sbin' \
        "RUN ln -sf $python /usr/bin/python" 'COPY nginx.conf /' | tee Dockerfile.proxy >Dockerfile
    printf '%s\n' 'COPY app /app' 'WORKDIR /app' >>Dockerfile
    sed -i /busybox.tar/d .gitignore
    nginx_configuration <<<'listen 8080; location / { proxy_pass http://app:8000; }'
    git add -A
}

# postgres_archive FILE PREFIX PROGRAM…: packs programs of PostgreSQL with their libraries. /opt/postgresql/bin leads to them.
postgres_archive() {
    local root prefix target files=("${@:3}")
    root=$(mktemp -d "$CLUSTER/root.XXXX") prefix=$(realpath "$2")
    files=("${files[@]/#/$prefix/bin/}")
    [ "$3" != postgres ] || files+=("$prefix"/lib/{plpgsql,dict_snowball}.so)
    cp -L --parents -t "$root" "${files[@]}" $(ldd "${files[@]}" | grep -oP '/\S+(?= \()' | xargs realpath -s | sort -u)
    if [[ $prefix == /usr/lib/* ]]; then
        target=$prefix
        [ "$3" != postgres ] || cp -rL --parents -t "$root" "/usr/share${prefix#/usr/lib}"
    else
        # conda writes its prefix into the programs. The replacement has the same length, and avoids vagga's /work.
        target=/$(tr -c '\n' p <<<"${prefix#/}")
        cp -rL --parents -t "$root" "$prefix"/share/{*.bki,*.sql,*.txt,*.sample,extension,timezonesets,tsearch_data}
        mv "$root$prefix" "$root$target"
        LC_ALL=C sed -i "s|$prefix|$target|g" "$root$target"/bin/*
    fi
    find "$root" -type d -empty -delete
    mkdir -p "$root/opt"
    ln -s "$target" "$root/opt/postgresql"
    (cd "$root" && tar -c -- *) >"$1"
    rm -r "$root"
}
