{rules: anything, public: web, ports: {web: 8000}}
