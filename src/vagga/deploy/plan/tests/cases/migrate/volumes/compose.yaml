services:
  web:
    image: app
    ports: ["8080:80"]
    volumes:
      - /srv/data:/data
      - /srv/uploads:/store/uploads
      - /srv/logs:/logs
      - ./site.com:/sites/site.com
      - ./a-b:/first
      - ./a/b:/second
      - ./pages:/pages
