secrets: {POSTGRES_PASSWORD: "v2:key:app:hash:1"}
ignore: ["changed-image-files:static", "new-password:db"]
