services:
  web:
    build: .
    init: true
