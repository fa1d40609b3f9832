# Host-wide lithos settings, such as directories and logging. Every key is optional; see lithos_tree(8).
#
# log-level: info
# cgroup-controllers: [cpu, memory, pids]
