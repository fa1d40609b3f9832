ignore: ["external-host:shared-search", network_mode]
