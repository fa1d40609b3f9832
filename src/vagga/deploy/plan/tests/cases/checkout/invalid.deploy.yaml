mounts: {.: checkout, ./db: checkout}
start-first: [php]
