FROM scratch
ADD busybox.tar psql.tar /
ENV PATH=/bin:/opt/postgresql/bin
COPY www /www
COPY schema.sql /
