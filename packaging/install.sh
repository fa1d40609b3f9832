#!/bin/sh
# Installs or uninstalls the programs from this archive:
#
#     ./install.sh [--uninstall] [--prefix DIR]
#
# DIR defaults to /usr/local for root and to ~/.local for other users. No service is enabled.
# After an upgrade, running daemons switch to the new programs, and containers keep running. Uninstalling stops them.
set -eu
umask 022

usage() { sed -n '2,/^$/s/^#\( \|$\)//p' "$0"; }

prefix='' what=install
while [ $# -gt 0 ]; do
    case $1 in
        --prefix) prefix=${2:?--prefix needs a directory}; shift ;;
        --prefix=*) prefix=${1#*=} ;;
        --uninstall) what=uninstall ;;
        --help) usage; exit ;;
        *) usage >&2; exit 2 ;;
    esac
    shift
done
if [ -z "$prefix" ]; then
    if [ "$(id -u)" = 0 ]; then prefix=/usr/local; else prefix=$HOME/.local; fi
fi
[ "$what" = uninstall ] || mkdir -p "$prefix"
prefix=$(cd "$prefix" && pwd)
cd "$(dirname "$0")"

configure=$prefix/share/orchestration/configure-host

if [ "$what" = uninstall ]; then
    [ ! -x "$configure" ] || "$configure" uninstall
    find bin lib share -type f | while read -r file; do rm -f "$prefix/$file"; done
    echo "removed from $prefix"
    exit
fi

./prepare-upgrade "$prefix"

# Stage the files under the prefix so that each can be renamed into place atomically. tar preserves hard links.
new=$prefix/.orchestration.new
rm -rf "$new"
trap 'rm -rf "$new"' EXIT
# dash does not run the EXIT trap when a signal kills it.
trap 'exit 1' HUP INT PIPE TERM
mkdir "$new"
tar cf - bin lib share | tar xof - -C "$new"
for unit in "$new"/lib/systemd/system/*.service; do
    sed "s|@BINDIR@|$prefix/bin|" "$unit" >"$new/unit"
    cat "$new/unit" >"$unit"
done
find bin lib share -type f | while read -r file; do
    mkdir -p "$prefix/${file%/*}"
    mv -f "$new/$file" "$prefix/$file"
done
"$configure" install

echo "installed in $prefix; next: vagga doctor"
case :$PATH: in *:"$prefix/bin":*) ;; *) echo "add $prefix/bin to your PATH first" ;; esac
"$prefix/bin/vagga" _doctor --packages || true
