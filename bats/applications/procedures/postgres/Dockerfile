FROM scratch
ADD busybox.tar postgres.tar /
RUN echo postgres:x:999:999::/:/bin/sh >>/etc/passwd && mkdir -p /usr/share/zoneinfo /var/lib/postgresql/data && chown 999:999 /var/lib/postgresql/data
ENV PATH=/bin:/opt/postgresql/bin PGDATA=/var/lib/postgresql/data PGHOST=/tmp
COPY start.sh /
USER postgres
EXPOSE 5432
STOPSIGNAL SIGINT
CMD ["sh", "/start.sh"]
