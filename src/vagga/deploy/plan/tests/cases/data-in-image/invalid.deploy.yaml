mounts:
  /: data
  /app: code
  /app/pubilc: data
  /app/public/site.css: data
  /state/a: data
