# Random combinations of mounts from mounts.py: what each service sees, and what survives a restart and a second release.
step python3 "$here/mounts.py" "$SEED"
services='first second reader editor'

# inspect SERVICE SCRIPT: runs SCRIPT with the service's mount points as arguments. Each line of its output starts with a path, and
# gets the kind of that path's mount as a prefix.
inspect() {
    compose exec -T "$1" sh -c "$2" sh $(cut -d ' ' -f 2 "$1.mounts") | LC_ALL=C sort -u | awk '
        NR == FNR { kinds[$2] = $1; next }
        { for (path = $1; !(path in kinds) && sub("/[^/]*$", "", path);); print kinds[path], $0 }' "$1.mounts" -
}

list_contents='find "$@" | while read -r path; do if [ -f $path ]; then echo $path $(cat $path); else echo $path; fi; done'
list_owners='find "$@" ! -name written -exec stat -c "%n %u:%g %a" {} +'
try_writing='for path; do
    if [ -f $path ]; then true >>$path; else touch $path/probe && rm $path/probe; fi && echo $path writable || echo $path denied
done'

# write_to SERVICE KINDS: tries to write to each mount whose kind matches the regular expression.
write_to() {
    compose exec -T "$1" sh -c 'for path; do [ -f $path ] || path=$path/written; echo written >>$path; done; true' sh \
        $(awk -v kinds="$2" '$1 ~ kinds { print $2 }' "$1.mounts")
}

observe_contents() { for service in $services; do observe "$service: files $1" inspect "$service" "$list_contents"; done; }

observe_owners() {
    local project='/^(code|data|file)/' image_owners
    for service in first second reader; do
        image_owners=$(awk '/^data/ { printf "\\|^%s %s[ /]| s/[0-9]+:[0-9]+/%s/\n", $1, $2, $3 }' "$service.mounts")
        differs vagga,production 'Owner of project files' "$project s/1000:1000/0:0/" \
            differs production 'Owner of project files' "$image_owners" observe "$service: owners $1" inspect "$service" "$list_owners"
    done
    differs vagga 'Non-root user with a writable project mount' "$project! { s/ 0:0/ user/; s/1000:1000/0:0/; s/ user/ 1000:1000/ }" \
        differs production 'Owner of project files' '/^(code|data|file)-ro/ s/1000:1000/0:0/' \
        observe "editor: owners $1" inspect editor "$list_owners"
}

with_open_tmpfs() { differs vagga,production '`tmpfs`' '/^tmpfs / { s/ [0-7]+$/ 1777/; s/denied/writable/ }' "$@"; }
without_changes_to_code() { differs production 'Project mount as code' '/^code .*written/d; /^file /s/ written//' "$@"; }

step compose import
step compose up -d
observe_contents 'at the start'
with_open_tmpfs observe_owners 'at the start'
for service in first second reader; do with_open_tmpfs observe "$service: access" inspect "$service" "$try_writing"; done
differs vagga 'Non-root user with a writable project mount' '/^[a-z]+-ro /! s/denied/writable/' \
    with_open_tmpfs observe 'editor: access' inspect editor "$try_writing"

# The non-root services leave out the mounts to which their access differs between the tools.
for service in first second; do step write_to "$service" .; done
step write_to reader 'image|declared|named|anonymous'
step write_to editor 'code|data|file'
observe_contents 'after writing'

step compose restart
differs vagga 'Files outside volumes' '\|^image /run/.*written|d' observe_contents 'after a restart'

# A new file in the image must not reach an existing volume. A committed file must not turn data into code.
echo two >image/release
for directory in code-*; do
    echo two | tee "$directory"/{edited,added} >/dev/null
    rm "$directory/removed"
done
echo committed >shared/README
if [ "$tool" = production ]; then
    accepted=$(shop _deploy --dry-run 2>&1 | grep -oE '"(changed-image-files|discarded-files):[^"]*"' | sort -u | paste -sd ,) || true
    echo "ignore: [$accepted]" >>shop.deploy.yaml
fi
step compose rebuild $services
without_new_data() { differs production 'Project mount as data' '/README/d' "$@"; }
without_new_data without_changes_to_code observe_contents 'after a release'
without_new_data with_open_tmpfs observe_owners 'after a release'
