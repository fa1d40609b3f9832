# Debian's packages, laid out like the registry images that examples/shop uses.
FROM scratch AS debian
ADD debian.tar /
ENV PATH=/usr/lib/postgresql/17/bin:/usr/sbin:/usr/bin

FROM debian AS redis
RUN apt-get update && apt-get install -y --no-install-recommends redis-server
WORKDIR /data
EXPOSE 6379
CMD ["redis-server", "--protected-mode", "no"]

FROM debian AS postgres
RUN apt-get update && apt-get install -y --no-install-recommends postgresql-17 && rm -r /var/lib/postgresql/17 /usr/lib/*/libLLVM*
ENV PGDATA=/var/lib/postgresql/data LANG=C.UTF-8
COPY docker-entrypoint.sh /usr/bin/
VOLUME /var/lib/postgresql/data
EXPOSE 5432
STOPSIGNAL SIGINT
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["postgres"]
