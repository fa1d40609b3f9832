secrets: {TOKEN: "v2:61"}
ignore: [pre_start:web=migrate --all, post_start:web=login <secret>]
