#!/bin/sh
# Redis answers INCR with a colon and the new number.
count=$(printf 'INCR visitors\r\nQUIT\r\n' | nc -w 2 db 6379 | sed -n 's/^:\([0-9]*\).*/\1/p')
if [ -z "$count" ]; then
    printf 'Status: 503 Service Unavailable\r\nContent-Type: text/plain\r\n\r\nThe database does not answer.\n'
    exit
fi
printf 'Content-Type: text/plain\r\n\r\n%s, visitor %s\n' "$GREETING" "$count"
