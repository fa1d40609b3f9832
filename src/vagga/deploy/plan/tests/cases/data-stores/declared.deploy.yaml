data-stores: {built: true, objects: false}
timeout: {built: 30m}
instances: {db: 0, moved-db: 0, assets: 0, php: 0, search: 0}
