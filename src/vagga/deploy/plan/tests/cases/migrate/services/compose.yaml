services:
  web:
    image: web
    ports: ["8000:8000"]
    cap_drop: [ALL]
    cap_add: [CAP_CHOWN]
    security_opt: ["no-new-privileges:true"]
  worker:
    image: worker
    cap_drop: [NET_RAW]
    sysctls: [net.core.somaxconn=1024]
