services:
  web: { image: uploads, volumes: [/generated] }
  store: { image: store, volumes: ["/var/lib/mysql"], pre_start: [{ command: repair }] }
