{rules: anything, public: web, ports: {web: 8000}, ignore: ["no-route:admin"]}
