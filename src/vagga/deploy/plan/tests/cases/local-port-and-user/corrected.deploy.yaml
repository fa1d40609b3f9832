public: web
compose: {files: [compose.yaml, user.yaml]}
