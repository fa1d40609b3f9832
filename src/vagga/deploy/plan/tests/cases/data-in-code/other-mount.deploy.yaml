mounts: {./app: omit, ./app/public: data}
ignore: [discarded-files]
