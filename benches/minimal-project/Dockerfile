FROM scratch
ADD busybox.tar /
COPY . /app
CMD ["/bin/httpd", "-f", "-p", "8000"]
