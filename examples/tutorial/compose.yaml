name: notice
services:
  web:
    image: busybox:musl
    command: httpd -f -p 80 -h /www
    restart: unless-stopped
    stop_grace_period: 1s
    ports: ["8081:80"]
    configs: [{source: page, target: /www/index.html}]
    healthcheck: {test: "wget -qO- 127.0.0.1"}
configs:
  page:
    content: |
      ${NOTICE:-Open today}
