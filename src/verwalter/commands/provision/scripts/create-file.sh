#!/bin/sh -e
# Creates a file, unless it exists. Standard input has a line with the SHA-256 digest, followed by the content.
# The digest detects input that a lost connection has cut short.
file=$1 mode=$2

mkdir -p "${file%/*}"
read -r digest
umask 077
cat > "$file.new"
echo "$digest  $file.new" | sha256sum -c > /dev/null
chmod "$mode" "$file.new"
sync "$file.new"
[ -e "$file" ] || ln "$file.new" "$file"
rm "$file.new"
