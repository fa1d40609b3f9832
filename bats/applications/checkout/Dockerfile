FROM scratch
ADD busybox.tar /
ENV PATH=/bin
COPY shop /bin/
RUN mkdir -p /www/cgi-bin && for page in index.cgi checkout health put; do ln -s /bin/shop /www/cgi-bin/$page; done
STOPSIGNAL SIGKILL
