services:
  web: { image: uploads, volumes: [/generated], pre_start: !override [{ image: tools, command: [seed], environment: [MODE=seed] }, { image: tools, command: [fix] }] }
  store: { image: store, volumes: ["/var/lib/mysql"], pre_start: [{ command: repair }] }
