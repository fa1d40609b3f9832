#!/bin/sh -e
# Adds the node's programs to the uploaded files in DIR.new, checks them all, and makes them the tools that the node serves.
dir=$1 bin=$2
shift 2

cd "$dir.new"
for name; do ln -f "$bin/$name" . 2> /dev/null || cp "$bin/$name" .; done
chmod 755 vagga install.sh
sha256sum -c SHA256SUMS > /dev/null
sync -f .
rm -rf "$dir"
mv "$dir.new" "$dir"
