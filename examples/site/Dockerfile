# A site that counts its visitors in a database (docs/guides/https-site.md).
FROM busybox
COPY --chmod=755 index.cgi /site/cgi-bin/
RUN echo ok >/site/health
USER 65534
CMD trap 'exit 0' TERM; httpd -f -p 8000 -h /site & wait
