public: web
ignore: [cap_add, labels]
