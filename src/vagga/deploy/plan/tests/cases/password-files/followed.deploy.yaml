secret-files: {password.txt: "v2:key:app:hash:1", conf/password: "v2:key:app:hash:2"}
secrets: {DATABASE_URL: "v2:key:app:url:3"}
