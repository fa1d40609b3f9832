mounts: {.: checkout}
jobs: [php migrate]
ignore: ["kept-file:./public/site.css"]
