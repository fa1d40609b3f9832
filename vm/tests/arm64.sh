# shellcheck shell=dash
#
# A smoke test of all four tools on arm64 with 16 kB pages. vm/arm64 provides the key pair /test/key.
. /test/harness.sh
. /test/sandboxes.sh
. /test/cantal.sh
mount_all
insmod /lib/modules/overlay.ko
hostname n1
printf '%032x\n' 1 >/etc/machine-id
printf '%s\n' root:x:0:0::/root:/bin/sh user:x:1000:1000::/home/user:/bin/sh >/etc/passwd
printf '%s\n' root:x:0: user:x:1000: >/etc/group
(umask 077; cat /test/key >/etc/key)
lithos --link >/dev/null
make_image
ln -s busybox /images/v1/bin/sh

has_large_pages() {
    equal "$(uname -m)" aarch64
    equal "$(awk '$1 == "KernelPageSize:" { print $2; exit }' /proc/self/smaps)" 16
}
it "the machine is aarch64 with 16 kB pages" has_large_pages

mkdir -p /home/user/project
tar -C /images/v1 -cf /home/user/project/busybox.tar bin
cat >/home/user/project/vagga.yaml <<'YAML'
containers:
  app:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh "busybox uname -m > /built-on"
  ubuntu:
    setup: [ !UbuntuRelease { codename: noble } ]
YAML
chown -R user:user /home/user
as_user() { su user -c "cd /home/user/project && $*"; }

vagga_builds_and_runs() {
    as_user vagga _build app
    equal "$(as_user vagga _run app busybox cat /built-on)" aarch64
}
it "vagga builds and runs a container as an ordinary user" vagga_builds_and_runs

versions_depend_on_the_architecture() {
    as_user vagga _version_hash --dump-version-data ubuntu | tr '\0' ' ' >/tmp/version
    grep ' architecture aarch64 .* arch arm64 ' /tmp/version || { cat /tmp/version; echo; return 1; }
}
it "container versions include the architecture, and !UbuntuRelease defaults to it" versions_depend_on_the_architecture

lithos_provides_secret_files() {
    mkdir -p /images/v1/run/secrets
    cat >/images/v1/config/secrets.yaml <<YAML
user-id: 1000
group-id: 1000
memory-limit: 64Mi
executable: /bin/sh
arguments: [-c, 'echo \$(busybox cat /run/secrets/a /run/secrets/b) on \$(busybox uname -m); exec busybox sleep 1000']
secret-files:
  a: "$(printf one | lithos crypt encrypt -k /test/key.pub)"
  b: "$(printf two | lithos crypt encrypt -k /test/key.pub)"
YAML
    make_sandbox one secrets
    echo 'secrets-private-key: /etc/key' >>/etc/lithos/sandboxes/one.yaml
    lithos tree </dev/null >/tmp/lithos.log 2>&1 &
    after 60 grep -x 'onetwo on aarch64' /var/log/lithos/stderr/one.log || { tail /var/log/lithos/*.log; return 1; }
}
it "lithos runs a container with two secret files" lithos_provides_secret_files

# The kernel reports the memory of a process in pages in `stat` and `statm`, and in kB in `status`.
reports_memory_of() {
    expected=$(awk '$1 == "VmRSS:" { print $2 * 1024 }' "/proc/$1/status")
    reported=$(wget -qO- http://127.0.0.1:22682/v2/processes | tr '{' '\n' | grep "\"pid\":$1," | sed 's/.*"rss":\([0-9]*\).*/\1/')
    above "$reported" $((expected / 2)) && above $((expected * 2)) "$reported"
}

cantal_reports_metrics() {
    agent 1 127.0.0.1
    after 60 reports_memory_of "$(ps -o pid,args | awk '/ busybox sleep 1000$/ { print $1 }')"
    wget -qO- http://127.0.0.1:22682/metrics >/tmp/metrics
    grep '^node_uname_info{.*machine="aarch64"' /tmp/metrics
    grep '^node_memory_MemTotal_bytes [1-9]' /tmp/metrics
}
it "cantal reports host metrics and the memory of a container" cantal_reports_metrics

mkdir -p /etc/verwalter/scheduler/v1 /etc/verwalter/templates/shop/v1 /var/lib/verwalter /var/log/verwalter
cat >/etc/verwalter/scheduler/v1/main.lua <<'LUA'
local cluster = require "toolbox/cluster"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    local release = (state.runtime.shop or {}).v1
    if release and state.architecture == "aarch64" then
        plan:role("shop", { template = "shop/v1", image = release.image })
        plan:spread("shop", "web", 1, {})
    end
    return plan:schedule()
end }
LUA
cat >/etc/verwalter/templates/shop/v1/shop.render.yaml <<'YAML'
templates: {processes: processes.trm}
commands:
- !RootCommand [lithos, switch, shop, "{{ files.processes }}"]
YAML
echo 'web: {image: {{ image }}, config: /config/sleep.yaml}' >/etc/verwalter/templates/shop/v1/processes.trm
printf '%s\n' 'image-dir: /var/lib/lithos/images' 'allow-users: [1000]' 'allow-groups: [1000]' >/etc/lithos/sandboxes/shop.yaml
printf '%s\n' "owners: [\"$(cat /test/key.pub)\"]" 'applications: {"*": {}}' 'free: 0%' >/etc/verwalter/accept.yaml
(umask 077; echo 'the key of this test cluster' >/etc/orchestration.key)

is_leader() { get http://127.0.0.1:8379/v1/status.gron | grep -x 'json.election_state.is_leader = true;\?'; }

verwalter_elects_itself() {
    verwalter --host 127.0.0.1 --cluster-name shop </dev/null >/tmp/verwalter.log 2>&1 &
    after 120 is_leader
}
it "verwalter elects itself" verwalter_elects_itself

deploy() { verwalter deploy "$1" --application shop --version v1 --to 127.0.0.1 --key /etc/key --wait 0; }

x86_image_is_refused() {
    mkdir -p /tmp/x86/bin
    { printf '\177ELF\2\1'; head -c 12 /dev/zero; printf '\76\0'; } >/tmp/x86/bin/program
    chmod +x /tmp/x86/bin/program
    if deploy /tmp/x86 2>/tmp/refusal; then return 1; fi
    grep 'is built for x86_64 .*(n1 is aarch64)' /tmp/refusal || { cat /tmp/refusal; return 1; }
}
it "verwalter refuses an x86-64 image" x86_image_is_refused

arm_image_is_scheduled() {
    deploy /images/v1
    after 120 grep 'populated 1' /sys/fs/cgroup/lithos.slice/shop:web.0.scope/cgroup.events ||
        { tail /var/log/verwalter/*.log /var/log/lithos/*.log; return 1; }
}
it "verwalter schedules an arm64 image, and lithos runs it" arm_image_is_scheduled
finish
