# The Debian package and the service files, made of the binaries under test.
# bats file_tags=long
bats_require_minimum_version 1.5.0
load ../wait.bash

setup() { cd "$BATS_TEST_TMPDIR" || return 1; }

teardown() {
    [ -z "${SYSTEM:-}" ] || kill -KILL "$SYSTEM" 2>/dev/null || true
    [ -z "${SYSTEM:-}" ] || wait "$SYSTEM" 2>/dev/null || true
}

package() {
    command -v dpkg-deb >/dev/null || skip 'no dpkg-deb'
    [ -e "$VAGGA_SOURCE/Makefile" ] || skip 'no source'
    make -s -C "$VAGGA_SOURCE" deb-files OUT="$VAGGA_BIN" STAGE="$PWD/stage" DEB="$PWD/x.deb" HOST=any PACK=none
}

# A copy of this machine's system (whose first process reaps orphans) in an overlay upon memory, with process ids of its own: what happens there changes nothing
# here, and ends with $SYSTEM, its first process.
system() {
    mkdir system
    unshare -mp --fork sh -c '
        mount -t tmpfs system system && mkdir system/upper system/work system/root &&
        mount -t overlay -o lowerdir=/,upperdir=system/upper,workdir=system/work overlay system/root &&
        mount -t proc proc system/root/proc && mount -t tmpfs run system/root/run && mount --rbind /dev system/root/dev &&
        cp x.deb system/root/root/ && : > ready && while :; do sleep 0.1; done' 3>&- &
    local outer=$!
    eventually test -e ready || { kill "$outer"; skip 'no overlay here'; }
    SYSTEM=$(pgrep -P "$outer")
    # Without a running init, invoke-rc.d acts only if a policy allows it.
    policy 0
    # man-db would index the manual pages after each call of dpkg.
    inside rm -f /var/lib/man-db/auto-update
}

# inside COMMAND…: runs it there.
inside() {
    nsenter -m -p -t "$SYSTEM" chroot "$PWD/system/root" \
        /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@" 3>&-
}

# policy EXIT_CODE
policy() { inside sh -c 'printf "#!/bin/sh\nexit $0\n" > /usr/sbin/policy-rc.d && chmod 755 /usr/sbin/policy-rc.d' "$1"; }

# One container, in the installed system.
configure() {
    inside sh -e <<'SH'
printf '%s\n' 'cgroup-name: null' 'log-level: info' > /etc/lithos/master.yaml
root=/var/lib/lithos/containers/img
mkdir -p $root/bin $root/dev $root/sys $root/proc $root/tmp $root/config
cp "$(command -v busybox)" $root/bin/sleep
printf '%s\n' 'executable: /bin/sleep' 'arguments: ["1000"]' 'kill-timeout: 1' > $root/config/web.yaml
printf '%s\n' 'allow-users: [1]' 'allow-groups: [0]' 'default-user: 1' > /etc/lithos/sandboxes/app.yaml
echo 'web: {image: img, config: /config/web.yaml}' > /etc/lithos/processes/app.yaml
lithos_check
SH
}

service() { inside /etc/init.d/lithos "$@"; }
# The record is written a moment after the container has begun.
runs() { inside lithos_ps --no-color | grep -q 'app/web.0 ' && inside test -s /run/lithos/knots/app/web.0.json; }
init_of_container() { inside sh -c 'sed -n "s/.*\"pid\":\([0-9]*\).*/\1/p" /run/lithos/knots/app/web.0.json'; }
is_alive() { inside kill -0 "$1"; }
tree() { inside cat /run/lithos/master.pid; }

# bats test_tags=root,young,system
@test "installed: the unit is sound, the sysv script starts, reloads, restarts and stops; the removal ends everything" {
    package
    system
    # This parser rejects every profile.
    inside ln -sf /bin/false /usr/sbin/apparmor_parser
    inside dpkg -i /root/x.deb
    run -1 inside test -e /etc/apparmor.d/vagga
    [ "$(inside stat -c %F /var/lib/lithos/dev/null)" = 'character special file' ]
    # Nothing is started by the installation.
    run inside lithos_ps
    [ -z "$output" ]
    if inside sh -c 'command -v systemd-analyze' >/dev/null; then
        inside systemd-analyze verify --man=no /usr/lib/systemd/system/{lithos,cantal,verwalter}.service 2> verify || { cat verify; false; }
        ! grep -E 'lithos|cantal|verwalter' verify | grep -v DelegateSubgroup || false
    fi
    configure
    run service status
    [ "$status" -ne 0 ]
    # What the script says of priority is for the services.
    inside sed -i 's/--background/& --nicelevel 3/' /etc/init.d/lithos
    service start
    eventually runs
    service status
    old=$(init_of_container) tree=$(tree)
    [ "$(inside cut -d ' ' -f 19 "/proc/$old/stat")" = 3 ]
    # Once more changes nothing; a reload and an upgrade keep the containers.
    service start
    service reload
    inside dpkg -i /root/x.deb
    reloaded_twice() { [ "$(inside grep -c . /var/log/lithos/config/app.log)" = 3 ]; }
    eventually reloaded_twice
    [ "$(tree)" = "$tree" ]
    [ "$(init_of_container)" = "$old" ]
    is_alive "$old"
    policy 101
    inside dpkg -i /root/x.deb
    inside readlink "/proc/$tree/exe" | grep deleted
    policy 0
    reloaded_twice
    # A refused configuration fails the command and leaves the containers running.
    inside sh -c 'echo "log-levle: info" >> /etc/lithos/master.yaml'
    run -1 service reload
    [[ $output == *log-levle* ]]
    run -6 service restart
    is_alive "$old"
    inside sed -i /log-levle/d /etc/lithos/master.yaml
    service restart
    eventually runs
    [ "$(tree)" != "$tree" ]
    ! is_alive "$old" || false
    # Killed, it leaves its containers; the next start takes them over.
    old=$(init_of_container)
    inside kill -KILL "$(tree)"
    eventually not service status
    inside rm /run/lithos/taken.json
    service start
    eventually inside test -e /run/lithos/taken.json
    eventually runs
    [ "$(init_of_container)" = "$old" ]
    service stop
    ! is_alive "$old" || false
    run service status
    [ "$status" -ne 0 ]
    # Stopping what is stopped is fine; the removal stops what runs.
    service stop
    service start
    eventually runs
    old=$(init_of_container)
    inside dpkg -r orchestration
    ! is_alive "$old" || false
    inside test -e /etc/lithos/master.yaml
    inside dpkg -P orchestration
    run -1 inside test -e /etc/lithos/master.yaml
    run -1 inside test -e /var/lib/lithos/dev
    # What is not ours stays.
    inside test -d /var/lib/lithos/containers/img
}

# bats test_tags=root,young
@test "under SysV init, make uninstall stops the containers before it removes the programs" {
    package
    system
    inside dpkg -i /root/x.deb
    configure
    service start
    eventually runs
    old=$(init_of_container)
    inside make -s -f - uninstall PREFIX=/usr <"$VAGGA_SOURCE/Makefile"
    run -1 inside test -e /usr/bin/lithos_tree
    not is_alive "$old"
}

# bats test_tags=root,young
@test "cantal and verwalter start with their options, and stop" {
    package
    system
    inside dpkg -i /root/x.deb
    inside sh -c 'echo "CANTAL_OPTIONS=\"--port 22987\"" > /etc/default/cantal
        echo "VERWALTER_OPTIONS=\"--port 22988 --cantal 127.0.0.1:22987\"" > /etc/default/verwalter
        mkdir -p /etc/verwalter/scheduler/v1 /etc/verwalter/sandbox
        echo "return { scheduler = function() return {} end }" > /etc/verwalter/scheduler/v1/main.lua
        [ -s /etc/machine-id ] || echo 0123456789abcdef0123456789abcdef > /etc/machine-id'
    for name in cantal:22987/v2/status verwalter:22988/v1/status; do
        script=/etc/init.d/${name%%:*} page=http://127.0.0.1:${name#*:}
        run inside "$script" status
        [ "$status" -ne 0 ]
        inside "$script" start
        eventually curl -fs "$page"
        inside "$script" restart
        eventually curl -fs "$page"
        inside "$script" status
    done
    inside dpkg -r orchestration
    run curl -fs http://127.0.0.1:22987/
    [ "$status" -eq 7 ]
}

# bats test_tags=root,young
@test "an init script without its configuration says what is missing" {
    package
    system
    inside dpkg -i /root/x.deb
    inside rm /etc/lithos/master.yaml
    run service start
    [ "$status" -eq 6 ]
    [[ "$output" == *'/etc/lithos/master.yaml is missing'* ]]
    run service nonsense
    [ "$status" -eq 2 ]
}

# bats test_tags=root,young,system
@test "the package holds programs, manual pages, completion and service files" {
    command -v dpkg-deb >/dev/null || skip 'no dpkg-deb'
    [ -e "$VAGGA_SOURCE/Makefile" ] || skip 'no source'
    make -s -C "$VAGGA_SOURCE" deb-files OUT="$VAGGA_BIN" STAGE="$PWD/stage" DEB="$PWD/x.deb" HOST=any PACK=none
    [ "$(dpkg-deb -f x.deb Package)" = orchestration ]
    [[ $(dpkg-deb -f x.deb Depends) == 'uidmap, slirp4netns | passt'* ]]
    dpkg-deb -x x.deb root
    dpkg-deb -e x.deb control
    printf '%s\n' /etc/init.d/{lithos,cantal,verwalter} /etc/lithos/master.yaml /etc/needrestart/conf.d/lithos.conf | diff - control/conffiles
    # All tools of lithos are one file, and those of verwalter.
    [ root/usr/bin/verwalter_render -ef root/usr/bin/verwalter ]
    for tool in lithos $(root/usr/bin/lithos --link) cantal cantal-agent verwalter verwalter_render; do
        [[ $tool != lithos_* || root/usr/bin/$tool -ef root/usr/bin/lithos ]]
        [ -s "root/usr/share/bash-completion/completions/$tool" ]
        [ -s "root/usr/share/zsh/site-functions/_$tool" ]
        [ -s "root/usr/share/fish/vendor_completions.d/$tool.fish" ]
        gzip -dc root/usr/share/man/man[18]/"$tool".[18].gz | grep -q '^.SH OPTIONS'
    done
    for entry in 'lithos ps' 'lithos tree' 'cantal agent' 'verwalter deploy' 'verwalter plan'; do
        tool=${entry% *} subcommand=${entry#* }
        gzip -dc root/usr/share/man/man[18]/"$tool".[18].gz | grep -qw "^.SS $subcommand"
        grep -q "^$subcommand)" "root/usr/share/zsh/site-functions/_$tool"
        grep -q -- "-a $subcommand " "root/usr/share/fish/vendor_completions.d/$tool.fish"
        grep -q " $subcommand) options=" "root/usr/share/bash-completion/completions/$tool"
    done
    [ -x root/usr/bin/vagga ]
    [ -e root/usr/share/man/man1/vagga.1.gz ]
    [ -d root/etc/lithos/sandboxes ]
    [ -d root/etc/lithos/processes ]
    for file in root/usr/lib/systemd/system/lithos.service root/etc/init.d/lithos \
        root/usr/share/doc/orchestration/examples/lithos.openrc; do
        grep -q /usr/bin/lithos_tree "$file"
        ! grep -q '@BINDIR@' "$file" || false
    done
    [ "$(stat -c %a root/etc/init.d/lithos)" = 755 ]
    # What the unit must say so that containers outlive the supervisor.
    for line in KillMode=process Restart=always Delegate=yes DelegateSubgroup=supervisor Type=notify \
        'ExecStartPre=/usr/bin/lithos_tree --check' 'ExecReload=/usr/bin/lithos_tree --reload'; do
        grep -qx "$line" root/usr/lib/systemd/system/lithos.service
    done
    # The longest kill-timeout, a day, is never cut short.
    grep -qx TimeoutStopSec=infinity root/usr/lib/systemd/system/lithos.service
    for file in root/etc/init.d/lithos root/usr/share/doc/orchestration/examples/lithos.openrc; do
        [ "$(sed -n 's|.*TERM/\([0-9]*\).*|\1|p' "$file")" -gt 86400 ]
    done
    # As needrestart reads it, after its own: 0 is for services that it names, and leaves alone.
    # shellcheck disable=SC2016 # Variables of Perl.
    run -0 perl -we 'our %nrconf = (override_rc => { qr(^docker) => 0 });
        eval do { local (@ARGV, $/) = shift; <> }; die $@ if $@;
        for my $rc (qw(lithos.service lithos docker.service lithosphere cantal cantal.service)) {
            my ($re) = grep { $rc =~ /$_/ } keys %{$nrconf{override_rc}};
            print "$rc ", defined $re ? $nrconf{override_rc}{$re} : "restarts", "\n";
        }' root/etc/needrestart/conf.d/lithos.conf
    [ "$output" = $'lithos.service 0\nlithos 0\ndocker.service 0\nlithosphere restarts\ncantal 0\ncantal.service restarts' ]
    # All of them start after the disks of the network, and are started again for as long as it takes.
    for name in lithos cantal verwalter; do
        unit=root/usr/lib/systemd/system/$name.service openrc=root/usr/share/doc/orchestration/examples/$name.openrc
        grep -q '^After=.*remote-fs.target' "$unit"
        sed -n '/^\[Unit\]/,/^\[Service\]/p' "$unit" | grep -qx StartLimitIntervalSec=0
        grep -q '^ *use .*netmount' "$openrc"
        grep -qx respawn_max=0 "$openrc"
        grep -q 'Required-Start:.*\$remote_fs' "root/etc/init.d/$name"
    done
    sh -n root/etc/init.d/lithos
    sh -n root/usr/share/doc/orchestration/examples/lithos.openrc
    if command -v shellcheck >/dev/null; then
        shellcheck root/etc/init.d/* root/usr/share/doc/orchestration/examples/*.openrc
    fi
    if command -v mandoc >/dev/null; then mandoc -T lint -W error root/usr/share/man/man[18]/lithos*; fi
}

# bats test_tags=root,young
@test "lintian has no errors or warnings for the package" {
    command -v lintian >/dev/null || skip 'no lintian'
    package
    # lintian would analyze each hard link of a program again, which takes minutes.
    for link in stage/usr/bin/{lithos_*,verwalter_*}; do ln -sf "$(basename "${link%_*}")" "$link"; done
    ln -sf cantal-agent stage/usr/bin/cantal
    sed -i -E '\#usr/bin/(lithos_.*|verwalter_.*|cantal)$#d' stage/DEBIAN/md5sums
    dpkg-deb --root-owner-group -Zgzip -z1 --build stage x.deb
    lintian --allow-root --fail-on error,warning x.deb
}

# bats test_tags=root,young
@test "the archive of a release is installed to any prefix, is removed again, and has the same bytes twice" {
    [ -e "$VAGGA_SOURCE/Makefile" ] || skip 'no source'
    pack() { make -s -C "$VAGGA_SOURCE" dist-files OUT="$VAGGA_BIN" DIST="$PWD/$1" HOST=any-unknown ZIP='gzip -1n' > log 2>&1 || { cat log; false; }; }
    pack one
    (umask 077; pack two)
    cmp one/*.tar.gz two/*.tar.gz
    (cd one && sha256sum --quiet -c ./*.sha256)
    tar xzf one/*.tar.gz
    rm -r one two
    mkdir "a home"
    prefix="$PWD/a home/.local"
    installer=$(echo "$PWD"/orchestration-*-any-linux/install.sh)
    run -0 sh "$installer" --prefix "$prefix"
    [[ $output == *"add $prefix/bin to your PATH"* ]]
    # Once more is an upgrade. What runs goes on.
    "$prefix/bin/cantal-agent" --port 22989 > agent 2>&1 3>&- &
    SYSTEM=$!
    "$installer" --prefix="$prefix" | grep -q 'vagga doctor'
    kill -0 "$SYSTEM"
    # The staging directory is removed even if the reader of the output has exited.
    "$installer" --prefix="$prefix" | true
    [ ! -e "$prefix/.orchestration.new" ]
    "$prefix/bin/vagga" --version
    mkdir project
    cp "$VAGGA_FIXTURES/busybox.tar" project/
    echo 'containers: { bb: { setup: [ !Tar { url: ./busybox.tar } ] } }' > project/vagga.yaml
    [ "$(cd project && "$prefix/bin/vagga" _run bb echo works 2>/dev/null)" = works ]
    [ "$prefix/bin/lithos_tree" -ef "$prefix/bin/lithos" ]
    [ "$prefix/bin/verwalter_ctl" -ef "$prefix/bin/verwalter" ]
    grep -qF "$prefix/bin/lithos_tree" "$prefix/lib/systemd/system/lithos.service"
    ! grep -r @BINDIR@ "$prefix/lib" || false
    grep -q '^.SH OPTIONS' "$prefix/share/man/man8/lithos_tree.8"
    [ -s "$prefix/share/bash-completion/completions/vagga" ]
    [ -s "$prefix/share/doc/orchestration/docs/vagga/index.md" ]
    [ -s "$prefix/share/doc/orchestration/CHANGELOG.md" ]
    "$installer" --uninstall --prefix "$prefix"
    [ -z "$(find "$prefix" -type f)" ]
    run -2 "$installer" --wrong
}

# bats test_tags=root,young
@test "test-release refuses a damaged file, and an archive that installs no programs" {
    echo damaged >damaged.deb
    install -D /bin/true archive/install.sh
    tar -czf incomplete.tar.gz archive
    run -1 "$VAGGA_SOURCE/packaging/test-release" damaged.deb incomplete.tar.gz
    [ "${lines[-1]}" = '0 passed, 2 failed, 0 skipped' ]
    run -2 "$VAGGA_SOURCE/packaging/test-release" absent.tar.gz
}

# bats test_tags=root,young,system
@test "sudo make install needs no toolchain after make, and make names a missing one before it compiles" {
    mkdir bin programs
    cp -a "$(dirname "$(command -v lithos)")"/* programs/
    for name in ctl render plan simulate; do ln -f programs/verwalter "programs/verwalter_$name"; done
    stand_in() { printf '#!/bin/sh\n%s\n' "$2" | install /dev/stdin "bin/$1"; }
    run_make() { PATH=$PWD/bin:$PATH make -s -C "$VAGGA_SOURCE" OUT="$PWD/programs" "$@"; }
    stand_in cargo "touch $PWD/compiled"
    for rustc in 'exit 1' 'echo rustc 1.63.0; echo host: other'; do
        stand_in rustc "$rustc"
        SUDO_UID=1000 run_make install DESTDIR="$PWD/root"
        root/usr/local/bin/vagga --version
        rm -r root
    done
    mv programs/verwalter .
    SUDO_UID=1000 run -2 run_make install DESTDIR="$PWD/root"
    [[ $output == *'without sudo first'* && ! -e root ]]
    mv verwalter programs/
    touch -d 2000-01-01 programs/.built
    SUDO_UID=1000 run -2 run_make install DESTDIR="$PWD/root"
    [[ $output == *'is too old'*'without sudo first'* && ! -e root ]]
    stand_in rustc 'echo rustc 1.100.0'
    stand_in cc 'echo cannot find -lc >&2; exit 1'
    run -2 run_make
    [[ $output == *glibc-static* && ! -e compiled ]]
}
