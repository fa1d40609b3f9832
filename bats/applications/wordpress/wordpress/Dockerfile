FROM scratch
ADD debian.tar /
# Debian's package links to libraries and settings elsewhere, so the copy in /usr/src resolves the links.
RUN apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends apache2 libapache2-mod-php wordpress \
    && apt-get distclean \
    && find /usr/share/wordpress -xtype l -delete && cp -rL /usr/share/wordpress /usr/src/ && rm -r /usr/share/wordpress
# As in the official image, the VOLUME is not empty, and the logs are links to the container's output.
RUN rm /var/www/html/index.html && install -d -o www-data -g www-data /var/www/html /var/www/html/wp-content /var/www/html/wp-content/uploads \
    && ln -sf /dev/stderr /var/log/apache2/error.log && ln -sf /dev/stdout /var/log/apache2/access.log \
    && mkdir -p /run/apache2 /run/lock/apache2 && a2enmod headers
VOLUME /var/www/html
WORKDIR /var/www/html
COPY wordpress/wp-config.php /usr/src/wordpress/
COPY wordpress/entrypoint /usr/local/bin/
COPY wordpress/release.conf /etc/apache2/conf-enabled/
ENTRYPOINT ["entrypoint"]
STOPSIGNAL SIGWINCH
EXPOSE 80
CMD ["apache2", "-DFOREGROUND"]
