public: site
instances: {proxy: 0}
ignore: [labels]
