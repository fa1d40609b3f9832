services:
  web: { pre_start: !override [{ image: tools, command: [seed] }] }
