mounts: {./app: omit, ./app/public: data}
ignore: ["discarded-files:./app/media", "discarded-files:/code/public"]
