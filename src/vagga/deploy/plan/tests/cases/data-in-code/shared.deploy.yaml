mounts: {./app: omit, /code/public: data}
ignore: ["discarded-files:./app/media"]
