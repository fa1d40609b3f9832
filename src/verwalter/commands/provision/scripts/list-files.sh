#!/bin/sh -e
# Prints the mode, name and content of each file below the directory $1, except hidden files and editors' backups.
# The name and the content are in base64.
[ -d "$1" ] || exit 0
cd "$1"
find -L . -name '.?*' -prune -o -type f ! -name '*~' ! -name '#*' -exec sh -ec '
    for file; do
        content=$(base64 -w 0 "$file")
        echo "file $(stat -L -c %a "$file") $(printf %s "${file#./}" | base64 -w 0) $content"
    done' sh {} +
