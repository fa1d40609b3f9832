public: site
instances: {proxy: 0}
ignore: ["no-route:admin=admin.shop.example.com", "no-route:api=shop.example.com/api", "no-route:api=traefik.http.routers.internal.rule", "labels:admin=login", "logging:site=syslog"]
