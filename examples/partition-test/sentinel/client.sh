#!/bin/sh
# client.sh add|read SENTINEL: adds values to a set for ever, or prints the set.
sentinel="$2"

find_primary() {
  primary=$(timeout 1 redis-cli -h "$sentinel" -p 26379 sentinel get-master-addr-by-name main | head -n 1)
}

find_primary
if [ "$1" = read ]; then
  values=$(redis-cli -h "$primary" --json smembers values) || exit 1
  echo "{\"f\": \"read\", \"type\": \"ok\", \"value\": $values}"
  exit
fi
count=0
while sleep 0.1; do
  count=$((count + 1)) type=ok
  # As Redis clients do, it asks its Sentinel again only after an error.
  [ "$(timeout 1 redis-cli -h "$primary" sadd values "$sentinel-$count")" = 1 ] || { type=unknown && find_primary; }
  echo "{\"f\": \"add\", \"type\": \"$type\", \"value\": \"$sentinel-$count\"}"
done
