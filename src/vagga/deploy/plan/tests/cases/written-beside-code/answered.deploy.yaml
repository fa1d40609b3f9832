mounts: {.: code, ./conf/local.php: data, ./storage: data, ./uploads: data}
ignore: ["discarded-files:./cards/*", "discarded-files:./db.sqlite3", "discarded-files:/app/db.sqlite3-wal"]
