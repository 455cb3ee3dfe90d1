#!/bin/sh
# client.sh add|read MEMBER: writes keys for ever, or prints them all. A value is a key as etcd's API spells it, in Base64.
member="$2"

call() {
  curl -fsS --max-time "$1" -d "$3" "http://$member:2379/v3/kv/$2"
}

if [ "$1" = read ]; then
  # The range from the zero byte to the zero byte has all keys.
  response=$(call 10 range '{"key": "AA==", "range_end": "AA==", "keys_only": true}') || exit 1
  values=$(echo "$response" | grep -o '"key":"[^"]*"' | cut -d : -f 2 | tr '\n' ,)
  echo "{\"f\": \"read\", \"type\": \"ok\", \"value\": [${values%,}]}"
  exit
fi
count=0
while sleep 0.3; do
  count=$((count + 1))
  key=$(printf %s "$member-$count" | base64)
  if call 1 put "{\"key\": \"$key\"}" >/dev/null; then type=ok; else type=unknown; fi
  echo "{\"f\": \"add\", \"type\": \"$type\", \"value\": \"$key\"}"
done
