# The identity, privileges and streams of a service's main process, one-shot services, file times, large temporary files and `ADD URL`.
mkdir -p app/static site ~/downloads
cat >compose.yaml <<'END'
x-app: &app {build: app, init: true}
services:
  root: *app
  member:
    <<: *app
    user: app
    hostname: backend
    ulimits: {nofile: {soft: 2000, hard: 3000}, core: 0}
    group_add: [4000]
    tmpfs: ["/scratch:mode=770,uid=1234,gid=33"]
    configs: [{source: script, mode: 0755}, {source: token, target: /run/secrets/token, uid: "1234", gid: "1234", mode: 0400}]
  numeric: {<<: *app, user: "4321:8765", volumes: ["public:/public:ro"]}
  confined:
    <<: *app
    entrypoint: [env, ENTERED=yes]
    command: sh /start
    cap_drop: [ALL]
    cap_add: [CHOWN]
    security_opt: ["no-new-privileges:true"]
    sysctls: {net.core.somaxconn: 777, kernel.msgmax: 9000}
    tty: true
  reader: {<<: *app, command: "sh -c 'echo waiting; read line; exit 1'", stdin_open: true, cap_drop: [ALL]}
  once: {<<: *app, command: "sh -c 'echo >>/public/once'", volumes: ["public:/public"]}
  collect:
    <<: *app
    command: sh -c 'cp -u /static/* /site/* /public/ && echo >>/public/runs'
    restart: "no"
    volumes: ["public:/public", "./site:/site:ro"]
volumes: {public: }
configs: {script: {content: "#!/bin/sh\necho ran"}, token: {content: token}}
END
cat >app/Dockerfile <<'END'
FROM busybox
RUN echo app:x:1234:1234::/home/app:/bin/sh >>/etc/passwd && printf '%s\n' app:x:1234: media:x:44:app web:x:33:bin,app >>/etc/group
RUN mkdir /home/app && chown app /home/app && echo for the group >/media && chown :media /media && chmod 640 /media
COPY start /
COPY static /static
CMD ["sh", "/start"]
END
echo one >~/downloads/file
port=$((20000 + $(id -u) % 10000))
busybox httpd -f -p "127.0.0.1:$port" -h ~/downloads &>/dev/null &
echo "ADD http://127.0.0.1:$port/file /downloaded" >>app/Dockerfile
cat >app/start <<'END'
echo $(id -u):$(id -g) groups $(id -G | xargs -n 1 | sort -n) umask $(umask) $PWD $HOME $(cat /media) >/tmp/identity
echo $(hostname) $HOSTNAME $(cat /etc/hostname) >/tmp/hostname
echo $(ulimit -Sn) $(ulimit -Hn) $(ulimit -Hc) >/tmp/limits
env | cut -d = -f 1 | sort >/tmp/variables
grep -E '^(CapEff|CapBnd|NoNewPrivs)' /proc/self/status >/tmp/privileges
test -t 0 && test -t 1 && test -t 2 && echo has a terminal
echo yes >/tmp/started
exec sleep 900
END
echo one | tee app/static/copied site/mounted >/dev/null

step compose import
step compose up -d
for service in root member numeric confined; do await yes inside "$service" 'cat /tmp/started'; done
for service in root member numeric; do observe "identity of $service" inside "$service" 'cat /tmp/identity'; done
observe 'groups of exec' inside member 'cat /media; grep Groups /proc/self/status | xargs'
expect '770 1234:33 755 0:0 400 1234:1234 ran token' \
    inside member 'echo $(stat -c "%a %u:%g" /scratch /script /run/secrets/token) $(/script) $(cat /run/secrets/token)'
if [ "$tool" = production ]; then project=shop; else project=project; fi
expect yes succeeds inside root "nslookup -type=a $project-member-1"
observe 'groups of a one-off command' compose run -T member cat /media
# The variables that name a CA bundle depend on the certificates of the host.
differs vagga 'Additional variables' 's/.*/CANTAL_PATH & TERM VAGGA_COMMAND VAGGA_SUBCOMMAND/' \
    differs production 'Additional variables' 's/(.*) (PATH .*)/CANTAL_PATH \1 LITHOS_CONFIG LITHOS_NAME \2 TERM/' \
    observe 'names of the variables' inside root 'grep -vE "CERT|CA_?(INFO|BUNDLE)" /tmp/variables | xargs'
differs vagga,production '`/etc/hostname`' 's/ backend$//' expect 'backend backend backend' inside member 'cat /tmp/hostname'
expect '2000 3000 0' inside member 'cat /tmp/limits'
expect yes succeeds inside root 'for file in /tmp/large /large; do dd if=/dev/zero of=$file bs=1M count=120 && rm $file || exit; done'

observe 'privileges' inside confined 'cat /tmp/privileges'
confinement='echo ${ENTERED:-no} $(grep CapEff /proc/self/status) $(cat /proc/sys/net/core/somaxconn /proc/sys/kernel/msgmax)'
expect 'no CapEff: 0000000000000001 777 9000' inside confined "$confinement"
expect 'yes CapEff: 0000000000000001 777 9000' compose run -T confined sh -c "$confinement"
expect 'no CapEff: 0000000000000001 777 9000' compose run -T --entrypoint sh confined -c "$confinement"
expect running state reader
await 1 count_logged confined 'has a terminal'
expect 0000000000000000 inside reader 'grep CapBnd /proc/self/status | cut -f 2'

collected='cd /public; echo $(cat copied mounted) $(wc -l <runs)'
await 'exited 0' state collect
expect 'one one 1' inside numeric "$collected"

# BusyBox's `cp -u` compares whole seconds.
sleep 1
expect 1 inside numeric 'wc -l </public/once'
echo two | tee app/static/copied site/mounted >/dev/null
if [ "$tool" = production ]; then echo 'ignore: ["one-shot:once"]' >>shop.deploy.yaml; fi
step compose rebuild collect
await 'two two 2' inside numeric "$collected"

expect one inside root 'cat /downloaded'
echo second >~/downloads/file
step compose up -d --build root
await second inside root 'cat /downloaded'
