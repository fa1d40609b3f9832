templates: {processes: processes.yaml.trm}
commands:
- !RootCommand [lithos_switch, "{{ role }}", "{{ files.processes }}"]
