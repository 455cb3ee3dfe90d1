#!/bin/sh
# client.sh add|read: inserts numbers for ever, or prints them all.
sql() {
  # A power cut may take the table too.
  timeout 5 psql -qAt -v ON_ERROR_STOP=1 -c 'set client_min_messages = error; create table if not exists numbers (n int)' -c "$1"
}

if [ "$1" = read ]; then
  values=$(sql "select coalesce(array_to_json(array_agg(n)), '[]') from numbers") || exit 1
  echo "{\"f\": \"read\", \"type\": \"ok\", \"value\": $values}"
  exit
fi
count=0
while sleep 0.2; do
  count=$((count + 1))
  if sql "insert into numbers values ($count)"; then type=ok; else type=unknown; fi
  echo "{\"f\": \"add\", \"type\": \"$type\", \"value\": $count}"
done
