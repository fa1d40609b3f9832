public: site
instances: {proxy: 0}
ignore: ["no-route:admin=admin.shop.example.com", "no-route:api=shop.example.com/api", "no-route:api=traefik.http.routers.internal.rule", "closed-port:site=8448/tcp", "closed-port:site=3478/udp", "labels:admin=login", "logging:site=syslog"]
