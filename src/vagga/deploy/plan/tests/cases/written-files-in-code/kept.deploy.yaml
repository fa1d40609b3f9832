mounts: {.: code, ./conf/settings.json: data}
