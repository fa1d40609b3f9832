services:
  web:
    environment: { C: 4 }
    ports: !override ["2000:2000"]
  base:
    ports: !reset null
    command: [own]
