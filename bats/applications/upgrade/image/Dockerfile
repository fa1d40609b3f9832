FROM scratch
ADD busybox.tar /
ENV PATH=/bin
RUN mkdir /proxy /named /declared && echo proxy >/proxy/version && echo image >/named/seed
VOLUME /declared
