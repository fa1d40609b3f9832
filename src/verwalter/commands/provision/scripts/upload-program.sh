#!/bin/sh -e
# Saves the program on standard input in the staging directory, and prints its version.
staging=$1 name=$2 digest=$3

mkdir -p "$staging"
cd "$staging"
rm -f "$name"
cat > "$name"
echo "$digest  $name" | sha256sum -c > /dev/null
chmod 755 "$name"
sync "$name"
if ! "./$name" --version; then
    echo 'the program does not run on this server, so no program was replaced;' \
        'build statically linked programs with `make` instead of `cargo install`' >&2
    exit 1
fi
