mounts: {./app: omit, /code/public: data}
