# The identity and limits of a service's main process, one-shot services, file times and large temporary files.
mkdir -p app/static site
cat >compose.yaml <<'END'
x-app: &app {build: app, init: true}
services:
  root: *app
  member:
    <<: *app
    user: app
    hostname: backend
    ulimits: {nofile: {soft: 2000, hard: 3000}, core: 0}
  numeric: {<<: *app, user: "4321:8765", volumes: ["public:/public:ro"]}
  collect:
    <<: *app
    command: sh -c 'cp -u /static/* /site/* /public/ && echo >>/public/runs'
    restart: "no"
    volumes: ["public:/public", "./site:/site:ro"]
volumes: {public: }
END
cat >app/Dockerfile <<'END'
FROM busybox
RUN echo app:x:1234:1234::/home/app:/bin/sh >>/etc/passwd && printf '%s\n' app:x:1234: media:x:44:app web:x:33:bin,app >>/etc/group
RUN mkdir /home/app && chown app /home/app && echo for the group >/media && chown :media /media && chmod 640 /media
COPY start /
COPY static /static
CMD ["sh", "/start"]
END
cat >app/start <<'END'
echo $(id -u):$(id -g) groups $(id -G | xargs -n 1 | sort -n) umask $(umask) $PWD $HOME $(cat /media) >/tmp/identity
echo $(hostname) $HOSTNAME $(cat /etc/hostname) >/tmp/hostname
echo $(ulimit -Sn) $(ulimit -Hn) $(ulimit -Hc) >/tmp/limits
env | cut -d = -f 1 | sort >/tmp/variables
echo yes >/tmp/started
exec sleep 900
END
echo one | tee app/static/copied site/mounted >/dev/null

step compose import
step compose up -d
for service in root member numeric; do await yes inside "$service" 'cat /tmp/started'; done
for service in root member; do observe "identity of $service" inside "$service" 'cat /tmp/identity'; done
differs vagga '`HOME`' 's| / /$| / /tmp|' observe 'identity without an account' inside numeric 'cat /tmp/identity'
observe 'groups of exec' inside member 'cat /media'
observe 'groups of a one-off command' compose run -T member cat /media
# The variables that name a CA bundle depend on the certificates of the host.
differs vagga 'Additional variables' 's/.*/CANTAL_PATH & TERM VAGGA_COMMAND VAGGA_SUBCOMMAND/' \
    differs production 'Additional variables' 's/(.*) (PATH .*)/CANTAL_PATH \1 LITHOS_CONFIG LITHOS_NAME \2 TERM/' \
    observe 'names of the variables' inside root 'grep -vE "CERT|CA_?(INFO|BUNDLE)" /tmp/variables | xargs'
differs vagga,production '`/etc/hostname`' 's/ backend$//' expect 'backend backend backend' inside member 'cat /tmp/hostname'
differs vagga 'Limits and replicas' "c $(ulimit -Sn) $(ulimit -Hn) $(ulimit -Hc)" expect '2000 3000 0' inside member 'cat /tmp/limits'
expect yes succeeds inside root 'for file in /tmp/large /large; do dd if=/dev/zero of=$file bs=1M count=120 && rm $file || exit; done'

collected='cd /public; echo $(cat copied mounted) $(wc -l <runs)'
await 'exited 0' state collect
expect 'one one 1' inside numeric "$collected"

# BusyBox's `cp -u` compares whole seconds.
sleep 1
echo two | tee app/static/copied site/mounted >/dev/null
step compose rebuild collect
await 'two two 2' inside numeric "$collected"
