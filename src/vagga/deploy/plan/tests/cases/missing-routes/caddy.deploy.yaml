public: web
ports: {web: 80}
