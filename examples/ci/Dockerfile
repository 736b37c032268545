# A web server that answers with its build number (docs/guides/ci.md). Any PORT but 80 makes a release that never gets healthy.
FROM busybox
ARG BUILD
ARG PORT=80
ENV PORT=$PORT
RUN mkdir -p /site && echo "build $BUILD" >/site/index.html
HEALTHCHECK --interval=1s --retries=2 --start-period=1s --start-interval=200ms CMD wget -q -O /dev/null http://127.0.0.1/
CMD trap 'exit 0' TERM; httpd -f -p "$PORT" -h /site & wait
