secret-files: {password.txt: "v2:key:app:hash:1"}
