FROM scratch
ADD debian.tar /
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends mariadb-server-core mariadb-client-core \
    && apt-get distclean
# As in the official image, only the build creates /run/mysqld.
RUN useradd --system mysql && install -d -o mysql -g mysql /var/lib/mysql /run/mysqld \
    && printf '%s\n' '[mariadbd]' datadir=/var/lib/mysql skip-name-resolve innodb-log-file-size=8M >/etc/my.cnf
VOLUME /var/lib/mysql
COPY mariadb/entrypoint /usr/local/bin/
ENTRYPOINT ["entrypoint"]
EXPOSE 3306
CMD ["mariadbd"]
