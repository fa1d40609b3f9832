# The Docker Swarm side of the benchmarks: the managers in `nodes`, and another host that builds the images and has the registry.
#
# The images have the files of vagga's containers. Services use DNS round robin behind a Caddy on each node, because virtual
# addresses and the routing mesh need IPVS, which not every kernel has.
# shellcheck disable=SC2154 # benches/release sets the variables.

# Each attempt starts several processes, so frequent attempts would slow down the nodes.
wait_until() {
    local deadline=$((SECONDS + 180))
    until "$@" &>/dev/null; do
        [ "$SECONDS" -lt "$deadline" ] || { echo "timed out: $*"; "$@"; }
        sleep 0.5
    done
}

swarm_download() { "$here/../bats/compose/unpack-packages" "$cache/docker" containerd docker.io docker-cli docker-buildx; }

# docker_on HOST ARGUMENT…
docker_on() { on "$1" env -i DOCKER_CONFIG=/srv/usr/libexec/docker /srv/usr/bin/docker --host unix:///run/bench-docker.sock "${@:2}"; }

swarm_boot() {
    local host
    machine_new "${nodes[@]}" builder
    for host in "${nodes[@]}" builder; do
        # With shared files, PSS would count only a part of each program.
        cp -r "$cache/docker/usr" "$CLUSTER/ca" "$CLUSTER/$host/srv/"
        printf '%s\n' 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]' \
            >"$CLUSTER/$host/srv/containerd.toml"
        echo '{"insecure-registries": ["builder:5000"], "exec-opts": ["native.cgroupdriver=cgroupfs"]}' >"$CLUSTER/$host/srv/dockerd.json"
        : >"$CLUSTER/$host/etc/resolv.conf"
        # With the variable `container`, dockerd does not load an AppArmor profile into the host's kernel.
        local start="exec env -i container=bench PATH=/srv/usr/bin:/srv/usr/sbin:/usr/sbin:/usr/bin"
        service "$host" containerd <<<"$start containerd --config /srv/containerd.toml"
        service "$host" dockerd <<<"$start dockerd --config-file /srv/dockerd.json --host unix:///run/bench-docker.sock \
            --containerd /run/containerd/containerd.sock"
    done
    echo '{version: 0.1, storage: {filesystem: {rootdirectory: /srv/registry}}, http: {addr: ":5000"}}' >"$CLUSTER/builder/srv/registry.yaml"
    service builder registry <<<'exec docker-registry serve /srv/registry.yaml'
    machine_start "${nodes[@]}" builder
    for host in "${nodes[@]}" builder; do wait_until docker_on "$host" version; done
    docker_on alpha swarm init --advertise-addr "$(machine_address alpha)"
    for host in "${nodes[@]:1}"; do docker_on "$host" swarm join --token "$(docker_on alpha swarm join-token -q manager)" alpha:2377; done
}

# swarm_distribute VERSION BUILD_ARGUMENT…: builds and pushes the shop's image, and pulls it on all nodes at once.
swarm_distribute() {
    local node pulls=() pull
    docker_on builder build -q -t "builder:5000/shop:$1" "${@:2}"
    docker_on builder push -q "builder:5000/shop:$1"
    for node in "${nodes[@]}"; do
        docker_on "$node" pull -q "builder:5000/shop:$1" &
        pulls+=($!)
    done
    for pull in "${pulls[@]}"; do wait "$pull"; done
}

swarm_migrate() { docker_on alpha run --rm --network shop "builder:5000/shop:$1" python3 manage.py migrate; }

swarm_create() { docker_on alpha service create -q --detach --network shop --endpoint-mode dnsrr --name "$@"; }

swarm_start() {
    swarm_boot
    tar -C .vagga/shop/ -c . | docker_on builder import - base
    for container in postgres redis; do tar -C ".vagga/$container/" -c . | docker_on alpha import - "builder:5000/$container"; done
    cat >Dockerfile <<'END'
FROM base
ENV DATABASE_URL=postgresql://app@db/postgres REDIS_URL=redis://redis SECRET_KEY=bench DJANGO_SETTINGS_MODULE=shop.settings
WORKDIR /work
COPY . .
END
    tar -c Dockerfile manage.py shop | swarm_distribute 1 -
    docker_on alpha network create --driver overlay --attachable shop
    local on_alpha=(--constraint node.hostname==alpha --no-resolve-image)
    swarm_create db "${on_alpha[@]}" --user 1 --env PGDATA=/dev/shm/db --workdir /usr/lib/postgresql/17/bin builder:5000/postgres \
        sh -c './initdb -U app -E UTF8 && echo "host all all all trust" >>/dev/shm/db/pg_hba.conf && exec ./postgres -k "" -h 0.0.0.0'
    swarm_create redis "${on_alpha[@]}" builder:5000/redis redis-server --protected-mode no --save ''
    wait_until swarm_migrate 1
    swarm_create worker builder:5000/shop:1 python3 manage.py worker
    swarm_create web --replicas 3 --update-order start-first --rollback-order start-first \
        --mount "type=bind,readonly,src=$(command -v busybox),dst=/wget" --health-cmd '/wget -qO- http://127.0.0.1:8000/health' \
        --health-interval 1s --health-start-period 60s --health-start-interval 250ms \
        builder:5000/shop:1 gunicorn --bind :8000 --threads 4 shop.wsgi
    docker_on alpha config create Caddyfile - <<END
{
$(<"$CLUSTER/ca/options.caddy")
}
shop.example.com {
    reverse_proxy {
        dynamic a web 8000 {
            refresh 500ms
        }
        lb_try_duration 5s
        buffer_requests
        transport http {
            keepalive off
        }
    }
}
END
    swarm_create proxy --mode global --publish mode=host,published=443,target=443 --config Caddyfile \
        --mount "type=bind,readonly,src=$(command -v caddy),dst=/caddy" --mount type=bind,readonly,src=/srv/ca,dst=/etc/caddy/ca \
        builder:5000/shop:1 /caddy run --config /Caddyfile
    wait_until swarm_has_three_instances "${nodes[@]}"
}

# swarm_update OPTION…: like `vagga _deploy`, the last command returns once the instances have been running for five seconds.
swarm_update() {
    docker_on alpha service update --detach "$@" worker
    docker_on alpha service update -q "$@" web
}

# swarm_release ROUND
swarm_release() {
    local version=$(($1 + 1))
    tar -c Dockerfile manage.py shop | swarm_distribute "$version" -
    record_time 'image on all nodes'
    swarm_migrate "$version"
    swarm_update --image "builder:5000/shop:$version"
}

swarm_rollback() { swarm_update --rollback; }

swarm_has_three_instances() { [ "$(for node; do docker_on "$node" ps -q -f name=web -f health=healthy; done | wc -l)" -eq 3 ]; }
swarm_has_recovered() { swarm_has_three_instances alpha beta; }
