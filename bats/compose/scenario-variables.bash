# Values that are not committed, and a Compose file that changes after the import.
cat >compose.yaml <<'END'
services:
  app:
    build: {context: ., args: {FLAVOR: "${FLAVOR:-plain}"}, secrets: [token]}
    command: sh -c 'echo ${GREETING} >/tmp/index.html; exec httpd -f -h /tmp'
    init: true
    ports: ["${PORT}:80"]
    env_file: [first.env, second.env, ignored.env]
    environment:
      APP_URL: postgres://shop:${PASSWORD:?}@db
      APP_LEVEL: ${LEVEL:-info}
      APP_LITERAL: $$PASSWORD
      APP_PASSED:
    secrets: [token]
  db:
    image: busybox
    command: sleep 900
    init: true
    user: nobody
    environment: {DB_PASSWORD: "${PASSWORD}"}
    secrets: [{source: token, target: renamed}]
secrets: {token: {file: token.txt}}
END
cat >Dockerfile <<'END'
FROM busybox
ARG FLAVOR
RUN --mount=type=secret,id=token echo $FLAVOR $(md5sum </run/secrets/token) >/built
RUN test ! -e /run/secrets/token
END
printf '%s\n' PASSWORD=private-one GREETING=hello PORT=8080 >.env
printf '%s\n' 'APP_FIRST="two words" # comment' 'APP_KEY=private-key-${PASSWORD}' >first.env
printf '%s\n' 'APP_SECOND=${APP_FIRST}!' "APP_QUOTED='\${APP_FIRST}'" APP_LEVEL=overridden >second.env
echo private-token >token.txt
printf '%s\n' "APP_IGNORED='private-\$ @{x} \"y\"'" 'APP_LINES="one\nAPP_two"' >ignored.env
printf '%s\n' .env ignored.env token.txt >.gitignore
report='env | grep ^APP_ | sort; cat /built /run/secrets/token'

store_secrets() { shop _secret --env-file .env && shop _secret --env-file ignored.env && shop _secret --file token.txt <token.txt; }
observe_values() {
    observe "$1" inside app "$report"
    observe "$1 in the other service" inside db 'echo $DB_PASSWORD; env | grep ^APP_; ls /run/secrets; cat /run/secrets/renamed'
}

step compose import
prepare_production store_secrets
prepare_production not grep private- shop.deploy.yaml
[ "$tool" = docker ] || expect 0 grep -c private- vagga.yaml
step compose up -d
await hello get 8080
observe_values 'first values'

# A new secret causes a rebuild only in a release.
printf '%s\n' PASSWORD=private-two GREETING=goodbye PORT=8081 >.env
echo private-renewed >token.txt
prepare_production store_secrets
step compose up -d
await goodbye get 8081
digest() { md5sum <<<"$1" | cut -c 1-32; }
differs production Rebuilds "s/$(digest private-token)/$(digest private-renewed)/" observe_values 'changed .env'

echo FLAVOR=spicy >>.env
prepare_production store_secrets
step compose rebuild app
observe 'changed build argument' inside app "$report"
LEVEL=debug differs vagga 'Shell variables' s/yes/no/ expect yes succeeds compose run -T app true
echo 'allow-environ: [LEVEL, APP_PASSED]' >>~/.vagga.yaml
LEVEL=debug APP_PASSED=yes APP_UNRELATED=no differs production 'Shell variables' 's/=debug/=info/; /^APP_PASSED=/d' \
    observe 'shell variables' compose run -T app sh -c "$report"

# Variables that need no permission, names without a value, and the `.env` of the current directory.
mkdir sub
cat >sub/rules.yaml <<'END'
services:
  rules:
    build: {dockerfile_inline: "FROM busybox\nENV REMOVED=image KEPT=image"}
    environment: [REMOVED, "WHO=${USER}", "ORIGIN=${INNER} ${OUTER} ${BOTH}"]
END
printf '%s\n' INNER=inner BOTH=inner >sub/.env
echo OUTER=outer >>.env
rules() (
    printf '%s\n' COMPOSE_FILE=sub/rules.yaml BOTH=outer >>.env
    USER=alice compose run -T -e GREETING -e KEPT rules sh -c 'echo ${REMOVED-unset} $KEPT $WHO $GREETING $ORIGIN' | tail -n 1
    sed -i '/^COMPOSE_FILE=/d' .env
)
[ "$tool" = production ] || expect 'unset image alice goodbye inner outer outer' rules

# The developer adds a command to vagga.yaml, and a colleague edits the Compose file.
echo 'commands: {own: !Command {container: app, run: echo kept}}' >>vagga.yaml
sed -i 's/APP_PASSED:/APP_ADDED: by a colleague/' compose.yaml
step compose up -d
observe 'changed Compose file' inside app "$report"
[ "$tool" != vagga ] || expect kept vagga own
[ "$tool" != production ] || expect kept shop own
