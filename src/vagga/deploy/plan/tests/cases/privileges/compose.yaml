services:
  web:
    image: web
    ports: ["8000:8000"]
    cap_drop: [EVERYTHING]
    cap_add: [CHOWN, NET_ADMIN]
    sysctls: {vm.overcommit_memory: 1}
