services:
  db:
    build: {context: ., dockerfile: mariadb/Dockerfile}
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: only-for-development
    volumes:
      - db:/var/lib/mysql

  # The site's files are in the image's VOLUME, which this file does not mention.
  wordpress:
    build: {context: ., dockerfile: wordpress/Dockerfile}
    restart: always
    ports: ["8080:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: only-for-development

volumes:
  db:
