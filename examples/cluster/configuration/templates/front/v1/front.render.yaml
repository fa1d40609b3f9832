templates: {processes: processes.yaml.trm, backends: backends.conf.trm}
commands:
- !Cmd [mkdir, -p, /srv/backends]
- !Copy {src: "{{ files.backends }}", dest: /srv/backends/site.conf, mode: 0o644}
- !RootCommand [lithos_switch, "{{ role }}", "{{ files.processes }}"]
# Reload the proxy if it runs on this node. It is the child of the process whose PID lithos records.
- !Sh "pkill -HUP -P $(grep -o '\"pid\":[0-9]*' /run/lithos/knots/front/proxy.0.json | cut -d: -f2) || true"
on-remove:
- !RootCommand [lithos_switch, "{{ role }}", "{{ files.processes }}"]
