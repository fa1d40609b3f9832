mounts: {.: checkout}
jobs: [php migrate]
