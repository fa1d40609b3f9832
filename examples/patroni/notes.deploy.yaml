replicated: [db, etcd]
instances: {web: 3}
environ:
  # The timeouts let a client leave a server that has lost its power or its network.
  DATABASE_URL: postgresql://postgres@db-0,db-1,db-2/postgres?target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=3000&keepalives_idle=2&keepalives_interval=1
  MEMBERS: etcd-0,etcd-1,etcd-2
  SYNCHRONOUS: "true"
  LISTEN_ADDRESS: 0.0.0.0
